"""Take orders, and push their events to the browsers. Run: python web.py PORT"""

import asyncio
import json
import os
import sqlite3
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

import sqlite_msg
import uvicorn
from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import FileResponse, StreamingResponse
from pydantic import BaseModel, Field

PRICE_TIMEOUT = os.environ.get("PRICE_TIMEOUT", "2s")


class Order(BaseModel):
    customer: str = Field(min_length=1, max_length=100)
    item: str = Field(min_length=1, max_length=100)


def connect() -> sqlite3.Connection:
    db = sqlite3.connect("shop.db", timeout=30)
    sqlite_msg.load(db)
    return db


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Any]]:
    # Listeners and calls only take their queue from this connection, so all requests share it. It opens here and not
    # on import, because `gunicorn --preload` forks after the import, and no connection may cross a fork.
    with closing(connect()) as bus:
        yield {"bus": bus}


app = FastAPI(lifespan=lifespan)
server = uvicorn.Server(uvicorn.Config(app, host="127.0.0.1"))


@app.get("/")
async def show_page() -> FileResponse:
    return FileResponse("index.html")


@app.post("/orders", status_code=201)
async def place_order(order: Order, request: Request) -> dict[str, Any]:
    try:
        answer = await sqlite_msg.call_async(request.state.bus, "price", {"item": order.item}, PRICE_TIMEOUT)
    except sqlite_msg.RemoteError as error:
        if not error.reason.startswith("Reject: "):
            raise  # The pricing service has a fault, whose text is for the log and not for the customer.
        raise HTTPException(400, error.reason.removeprefix("Reject: ")) from None
    except TimeoutError:
        raise HTTPException(503, "The pricing service does not answer. Please try again later.") from None
    # A write can wait for the file's lock, so it runs in a thread.
    return await asyncio.to_thread(store, {**order.model_dump(), "cents": answer.json()["cents"]})


def store(order: dict[str, Any]) -> dict[str, Any]:
    with closing(connect()) as db, db:  # The order and its event commit together, or not at all.
        row = db.execute("INSERT INTO orders(customer, item, cents) VALUES (:customer, :item, :cents)", order)
        placed = {"id": row.lastrowid, **order}
        sqlite_msg.send(db, "order.placed", placed)
    return placed


@app.get("/events")
async def stream_events(request: Request) -> StreamingResponse:
    events = order_events(request.state.bus)
    return StreamingResponse(events, media_type="text/event-stream", headers={"Cache-Control": "no-store"})


async def order_events(bus: sqlite3.Connection) -> AsyncIterator[str]:
    # Each browser has a listener, and all of them share one thread and one connection.
    async with await sqlite_msg.listen(bus, "order.*") as events:
        yield "event: ready\ndata:\n\n"
        while not server.should_exit:  # uvicorn cannot stop until every stream has ended.
            try:
                event = await asyncio.wait_for(anext(events), 1)  # A timeout loses no event.
            except TimeoutError:
                yield ":\n\n"  # This comment keeps proxies from closing an idle stream.
            else:
                yield f"data: {json.dumps({'topic': event.topic, 'order': event.json()})}\n\n"


if __name__ == "__main__":
    server.config.port = int(sys.argv[1])
    server.run()
