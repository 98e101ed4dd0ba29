// Keeps a page live: it fetches the page again and changes only the nodes that differ, so that focus,
// scroll positions and what the user has typed stay as they are. Every page also works without it.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 20000;
const IDLE_FACTOR = 10; // A slow page waits this many times as long as it took, to leave the store to the workers.
const REACTION_MS = 700; // A click this soon after a control has moved was aimed at what stood there before.
const REFUSAL_MS = 5000; // The notice of such a click stays this long.
const CONTROLS = "button, .button, input[type=checkbox]";

const toggle = /** @type {HTMLButtonElement} */ (document.getElementById("live"));
const problem = /** @type {HTMLElement} */ (document.getElementById("problem"));
const content = /** @type {HTMLElement} */ (document.getElementById("content"));
let paused = false;
let refusedAt = -Infinity;
/** @type {WeakMap<Element, number>} */
const movedAt = new WeakMap();

/** @param {Node} node */
function keyOf(node) {
  return node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-key") ?? ""}` : node.nodeName;
}

/**
 * Makes `old` equal to `fresh`. A node that stays is never moved, because moving it would drop its focus.
 * @param {Node} old
 * @param {Node} fresh
 */
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element)) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
  }
  const rest = [...old.childNodes];
  for (const child of [...fresh.childNodes]) {
    // Text matches only in place, so that white space cannot displace the element before it.
    const candidates = child instanceof Element ? rest : rest.slice(0, 1);
    const index = candidates.findIndex((node) => keyOf(node) === keyOf(child));
    if (index < 0 || rest.slice(0, index).some((node) => node.contains(document.activeElement))) {
      old.insertBefore(child, rest[0] ?? null);
      continue;
    }
    for (const gone of rest.splice(0, index)) gone.remove();
    patch(/** @type {Node} */ (rest.shift()), child);
  }
  for (const gone of rest) gone.remove();
}

/**
 * Updates the content, and scrolls so that the rows in view stay where they are when others arrive above them.
 * @param {Element} fresh
 */
function update(fresh) {
  const top = (/** @type {Element} */ element) => element.getBoundingClientRect().top;
  const body = [...content.querySelectorAll("tbody")].findLast((each) => top(each) < 0);
  const inView = [...(body?.rows ?? [])].map((row) => ({ row, was: top(row) })).filter(({ was }) => was >= 0);
  const controls = new Map([...content.querySelectorAll(CONTROLS)].map((control) => [control, top(control)]));
  patch(content, fresh);
  const anchor = inView.find(({ row }) => row.isConnected);
  if (anchor) scrollBy(0, top(anchor.row) - anchor.was);
  for (const control of content.querySelectorAll(CONTROLS)) {
    if (Math.abs(top(control) - (controls.get(control) ?? Infinity)) > 2) movedAt.set(control, performance.now());
  }
}

/** Tells whether updates have to wait, and shows that on the button. */
function isHeld() {
  const choosing = content.querySelector(`tbody tr:hover :is(${CONTROLS}), tbody input:checked`) !== null;
  const reading = performance.now() - refusedAt < REFUSAL_MS;
  const held = paused || choosing || reading || document.hidden || getSelection()?.isCollapsed === false;
  toggle.textContent = held ? "Updates paused" : "Live";
  toggle.classList.toggle("held", held);
  return held;
}

/**
 * Protects a finger, or a pointer that was still on its way, from acting on another job's control.
 * @param {MouseEvent} event
 */
function refuseHastyClick(event) {
  const control = /** @type {Element} */ (event.target).closest(CONTROLS);
  const byPointer = event.detail > 0;
  // The second half of a double click may land on the next page.
  if (control instanceof HTMLButtonElement && event.detail > 1) event.preventDefault();
  if (control && byPointer && performance.now() - (movedAt.get(control) ?? -Infinity) < REACTION_MS) {
    event.preventDefault();
    refusedAt = performance.now();
    problem.textContent = "The page changed just before your click, so nothing was done. Check it and click again.";
  }
}

/** Updates the page, and returns what went wrong, or "". */
async function refresh() {
  let response, page;
  try {
    // location.href may hold a password, which fetch refuses.
    const address = location.origin + location.pathname + location.search;
    const headers = { "X-Live-Update": "1" };
    response = await fetch(address, { headers, redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) });
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    return "The dashboard's server cannot be reached.";
  }
  if (response.type === "opaqueredirect") return "Your session has ended. Reload the page to sign in.";
  const fresh = page.querySelector("#problem ~ #content");
  const error = page.getElementById("error")?.textContent;
  if (error) return error.replace(/(?<![.)])$/, ".");
  if (!fresh) return `The server answered with status ${response.status}.`;
  // The page that replaces an error has its own title, and may be one that must not be updated.
  if (document.getElementById("error")) location.reload();
  else if (!isHeld()) update(fresh);
  return "";
}

async function keepLive() {
  let updated = new Date();
  for (let took = 0; ; ) {
    await new Promise((resolve) => setTimeout(resolve, Math.min(30000, Math.max(INTERVAL_MS, IDLE_FACTOR * took))));
    if (isHeld()) continue;
    const started = performance.now();
    const error = await refresh();
    took = performance.now() - started;
    if (isHeld()) continue;
    if (!error) updated = new Date();
    const text = error && `${error} This page is from ${updated.toLocaleTimeString()}, and keeps trying.`;
    if (problem.textContent !== text) problem.textContent = text;
    toggle.classList.toggle("failing", Boolean(error));
  }
}

content.addEventListener("click", refuseHastyClick);

// A second request would find its jobs changed by the first, and report that nothing was done.
const submitted = new WeakSet();
content.addEventListener("submit", (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (form.method === "post" && submitted.has(form)) event.preventDefault();
  submitted.add(form);
});

if (toggle) {
  toggle.hidden = false;
  toggle.addEventListener("click", () => {
    paused = !paused;
    toggle.setAttribute("aria-pressed", String(!paused));
    isHeld();
  });
  keepLive();
}
