-- Prints man/msg.7 with its lists of names written anew from msg_help. `make man` saves the result.
WITH
  page(text, first, last) AS (
    SELECT CAST(readfile('man/msg.7') AS TEXT),
           '.\" The following lines come from msg_help. To change them, run make man.' || char(10),
           '.\" The generated lines end here.'
  ),
  entries(section, usage, summary) AS (
    SELECT CASE WHEN core THEN 1 WHEN kind = 'function' THEN 2 WHEN kind = 'table' THEN 3 ELSE 4 END,
           iif(kind = 'table' AND usage NOT GLOB '*FROM ' || name || '(*', name, usage), summary
    FROM msg_help
    WHERE kind <> 'setting'
  ),
  sections(section, heading) AS (
    VALUES (1, 'THE CORE'), (2, 'FURTHER FUNCTIONS'), (3, 'FURTHER TABLES'), (4, 'OPTIONS')
  ),
  -- These escapes keep roff from interpreting quotes and hyphens.
  paragraphs(section, text) AS (
    SELECT section,
           '.TP' || char(10)
           || '.B ' || replace(replace(replace(usage, '''', '\[aq]'), '"', '\[dq]'), '-', '\-') || char(10)
           || summary || char(10)
    FROM entries
  ),
  lists(text) AS (
    SELECT '.SH ' || heading || char(10)
           || (SELECT group_concat(text, '') FROM paragraphs WHERE paragraphs.section = sections.section)
    FROM sections
  )
SELECT substr(text, 1, instr(text, first) + length(first) - 1)
       || (SELECT group_concat(text, '') FROM lists)
       || rtrim(substr(text, instr(text, last)), char(10))
FROM page;
