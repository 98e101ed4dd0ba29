"""Take orders with FastAPI and SQLAlchemy, and ship them in a task. Run: uvicorn orders_fastapi:app"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import sqlite_msg
from fastapi import FastAPI, HTTPException
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

tasks = sqlite_msg.Tasks("shop.db")
engine = create_async_engine("sqlite+aiosqlite:///shop.db", connect_args={"timeout": 30})
new_session = async_sessionmaker(engine, expire_on_commit=False)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    shipped: Mapped[bool] = mapped_column(default=False)


async def buy_label(order_id: int) -> str:
    await asyncio.sleep(0.1)  # The carrier is slow, and meanwhile the task holds no lock.
    return f"label-{order_id}"


@tasks.task
async def ship(order_id: int) -> None:
    job = tasks.current_job
    # Ordinary code runs at least once. A step keeps its result, so a retry does not buy a second label.
    label = await job.step("label", buy_label, order_id)
    async with new_session.begin() as session:
        order = await session.get_one(Order, order_id)
        order.shipped = True
        await job.complete_async(session, result=label)  # The writes of this transaction commit once.


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with tasks.worker(concurrency=10):
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=201)
async def place_order(item: str) -> dict[str, int]:
    async with new_session.begin() as session:  # The order and its job commit together, or not at all.
        order = Order(item=item)
        session.add(order)
        await session.flush()  # This gives the order its id.
        await ship.enqueue_async(session, order.id)
    return {"id": order.id}


@app.get("/orders/{order_id}")
async def show_order(order_id: int) -> dict[str, object]:
    async with new_session() as session:
        order = await session.get(Order, order_id)
    if order is None:
        raise HTTPException(404, "There is no such order.")
    return {"id": order.id, "item": order.item, "shipped": order.shipped}
