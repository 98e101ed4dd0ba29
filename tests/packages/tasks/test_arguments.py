"""Tasks with pydantic=True, and decorators that supply arguments."""

import asyncio
import enum
import functools
import gc
import json
import sqlite3
import sys
import traceback
import warnings
from collections.abc import Awaitable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import aiosqlite
import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column
from pydantic import (
    AliasChoices,
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    SecretStr,
    computed_field,
    model_validator,
)

if TYPE_CHECKING:
    from fractions import Fraction

ID = UUID(int=7)
DAY = date(2030, 5, 1)
SECRET = "hunter2"


class Size(enum.Enum):
    LARGE = "L"


@dataclass
class Line:
    price: Decimal
    photo: bytes = b"\xff\0"


class Order(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")
    order_id: UUID = Field(alias="orderId")
    days: list[date] = []

    @computed_field
    def count(self) -> int:
        return len(self.days)


class Rush(Order):
    fee: int = 1


class Change(BaseModel, frozen=True):
    name: str | None = None
    city: str | None = Field(None, alias="town")


class Move(BaseModel):
    first: Change
    rest: dict[UUID, list[Change]] = {}
    note: str | None = None


@dataclass
class Batch:
    changes: RootModel[frozenset[Change]]


class Event(BaseModel):
    read: int | None = Field(None, validation_alias=AliasChoices("Read", "READ"))
    written: int | None = Field(None, serialization_alias="Written")
    deep: int | None = Field(None, validation_alias=AliasPath("path", 1, "end"))
    both: int = Field(0, alias="Both")


class Login(BaseModel):
    password: SecretStr


@dataclass
class Account:
    password: SecretStr = field(compare=False)


class Shop:
    def price(self, amount) -> "Decimal":
        return Decimal(amount)

    def __call__(self) -> "UUID":
        return ID


def supplying(*leading, **keywords):
    return lambda function: functools.wraps(function)(lambda *a, **k: function(*leading, *a, **keywords, **k))


class Local(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid4().hex}"
        self.tasks = self.new_tasks(pydantic=True)
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.execute("PRAGMA journal_mode = wal")
        self.db.isolation_level = None
        self.calls = []

    def new_tasks(self, **options):
        return msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue, **options)

    def task(self, function, **options):
        return self.tasks.task(name=f"t{uuid4().hex}", **options)(function)

    def echo(self, annotation, **options):
        def echo(value: annotation) -> annotation:
            self.calls.append(value)
            return value

        return self.task(echo, **options)

    def result(self, task, /, *args, **kwargs):
        job = task.enqueue(self.db, *args, **kwargs)
        self.tasks.drain()
        return job.result(0)

    def failure(self, id):
        with self.assertLogs("sqlite_msg", "WARNING"):
            self.assertEqual(self.tasks.drain(), 0)
        return self.tasks.job(id).status()

    def test_values_arrive_and_return_with_their_types(self):
        for annotation, value in (
            (UUID, ID),
            (datetime, datetime(2030, 5, 1, 12, 0, 0, 7)),
            (Decimal, Decimal("0.10")),
            (Size, Size.LARGE),
            (Line, Line(Decimal("1.5"))),
            (Order, Order(orderId=ID, days=[DAY])),
            (bytes, b"\xff\0"),
            (list[bytes], [b"\xff"]),
            (dict[int, set[UUID]], {1: {ID}}),
            (tuple[date, bool], (DAY, True)),
            (date | None, None),
            (str, "[1]"),
            ("Later", Later(DAY)),
            (list["Later"], [Later(DAY)]),
        ):
            with self.subTest(annotation):
                job = self.echo(annotation).enqueue(self.db, value)
                self.assertEqual(self.tasks.drain(), 1)
                results = job.result(0), self.tasks.job(job.id).result(0), asyncio.run(job.result_async(0))
                self.assertEqual(repr([self.calls.pop(), *results]), repr([value] * 4))

    def test_the_stored_form_is_json_with_aliases(self):
        job = self.echo(Order).enqueue(self.db, value=Order(orderId=ID, days=[]))
        stored = {"orderId": str(ID), "days": []}
        [value] = column(self.db, "SELECT value FROM msg_jobs")
        self.assertEqual(json.loads(value), {"args": [], "kwargs": {"value": stored}})
        self.tasks.drain()
        self.assertEqual([job.status()["result"], self.new_tasks().job(job.id).result(0)], [stored, stored])

    def test_unset_fields_of_none_arrive_unset_in_arguments_steps_and_results(self):
        change = Change(name=None)
        for annotation, value, part in (
            (Change, change, lambda got: got),
            (Move, Move(first=change), lambda got: got.first),
            (Move, Move(first=Change(), rest={ID: [Change(town="Oslo"), change]}), lambda got: got.rest[ID][1]),
            (Batch, Batch(RootModel[frozenset[Change]]({change})), lambda got: min(got.changes.root)),
        ):

            def step(given) -> annotation:
                return given

            def update(given: annotation) -> annotation:
                self.calls[:] = given, self.tasks.current_job.step("step", step, given)
                return given

            with self.subTest(value):
                for got in self.result(self.task(update), value), *self.calls:
                    self.assertEqual((got, part(got).model_dump(exclude_unset=True)), (value, {"name": None}))

    def test_unset_fields_with_a_constant_or_empty_default_arrive_unset(self):
        class Update(BaseModel):
            kind: Literal["update"] = "update"
            name: str = ""
            active: bool = True
            tags: list[str] = Field(default_factory=list)
            notes: list[str] = []
            address: Change = Field(default_factory=Change)

        class Removal(BaseModel):
            kind: Literal["removal"] = "removal"

        changed = Update(name="")
        changed.notes.append("changed in place")
        for annotation, value, fields in (
            (Update, Update(name="Ann"), {"name"}),
            (Update, changed, {"name", "notes"}),
            (Annotated[Removal | Update, Field(discriminator="kind")], Update(name="Ann"), {"name", "kind"}),
        ):
            with self.subTest(value):
                for got in self.result(self.echo(annotation), value), self.calls[-1]:
                    self.assertEqual((got, got.model_fields_set), (value, fields))

    def test_other_unset_fields_are_stored(self):
        class Defaults(BaseModel):
            plain: int = 1
            day: date = Field(default_factory=lambda: DAY)
            made: int | None = Field(default_factory=lambda: None)
            missing: int | None = None

        class Picky(BaseModel):
            city: str | None = None

            @model_validator(mode="before")
            @classmethod
            def need_city(cls, data):
                return {"city": data["city"]}

        class Twin(BaseModel, extra="forbid"):
            name: str | None = None

        for annotation, value, stored in (
            (Defaults, Defaults(), {"day": "2030-05-01", "made": None}),
            (Picky, Picky.model_construct(), {"city": None}),
            (Twin | Change, Change(), {"name": None, "town": None}),
        ):
            with self.subTest(annotation):
                self.assertEqual(self.echo(annotation).call(value)._value["args"], [stored])

    def test_a_model_may_have_one_way_aliases(self):
        for given in {"READ": 1}, {"Read": None}, {"written": 2, "Both": 3}, {"path": [0, {"end": 4}], "written": 5}:
            with self.subTest(given):
                [got] = self.result(self.echo(list[Event]), [event := Event(**given)])
                self.assertEqual((got, got.model_fields_set), (event, event.model_fields_set))

    def test_a_signal_takes_what_an_argument_takes(self):
        self.tasks = self.new_tasks()
        job = self.task(lambda: self.tasks.current_job.wait("go"), pydantic=True).enqueue(self.db)
        (loop := []).append(loop)
        for wrong in Login(password=SECRET), [object()], float("nan"), loop:
            self.assertRaisesRegex(TypeError, "the signal 'go'", job.signal, self.db, "go", wrong)
        self.assertRaises(TypeError, self.new_tasks().job(job.id).signal, self.db, "go", ID)
        self.assertTrue(job.signal(self.db, "go", {ID: [Change(name="Ann"), DAY, {Size.LARGE}, None], 7: b"\xff"}))
        self.tasks.drain()
        self.assertEqual(job.result(0), {str(ID): [{"name": "Ann"}, "2030-05-01", ["L"], None], "7": "_w=="})

    def test_a_value_may_come_back_in_an_equivalent_form(self):
        repeated = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
        self.assertEqual(self.result(self.echo(datetime), repeated).isoformat(), "2030-10-27T02:30:00+01:00")
        self.assertEqual(self.result(self.echo(Sequence[UUID]), (ID,)), [ID])
        self.assertEqual(self.result(self.echo(UUID), str(ID)), ID)

    def test_each_kind_of_parameter_is_converted(self):
        def task(a: UUID, /, plain, b: date = DAY, *more: Decimal, c: Size = "kept", d: Any = 0, **rest: UUID):
            self.calls.append((a, plain, b, more, c, d, rest))
            return {"1": 2}

        task = self.task(task)
        self.assertEqual(self.result(task, ID, (1,)), {"1": 2})
        self.result(task, ID, "x", DAY, Decimal(1), Decimal(2), c=Size.LARGE, d=[1], a=ID, more=ID)
        full = (ID, "x", DAY, (Decimal(1), Decimal(2)), Size.LARGE, [1], {"a": ID, "more": ID})
        self.assertEqual(self.calls, [(ID, [1], DAY, (), "kept", 0, {}), full])
        self.assertRaisesRegex(TypeError, "JSON cannot hold the argument 'plain'.*annotate", task.call, ID, DAY)

    def test_a_wrong_argument_raises_at_each_kind_of_enqueue(self):
        task = self.echo(Annotated[int, Field(gt=0)])

        async def enqueue(value):
            async with aiosqlite.connect(self.tasks.path) as db:
                await task.enqueue_async(db, value)

        for call in (
            task.call,
            lambda value: task.using(priority=1).enqueue(self.db, value),
            lambda value: task.after([task.call(1)]).enqueue(self.db, value),
            lambda value: asyncio.run(enqueue(value)),
        ):
            self.assertRaisesRegex(TypeError, "argument 'value' of the task .* greater than 0", call, 0)
        self.assertRaisesRegex(TypeError, "missing a required", self.echo, UUID, schedule="* * * * *")
        self.assertEqual(column(self.db, "SELECT id FROM msg_jobs"), [])

    def test_the_calls_in_after_are_converted(self):
        job = self.echo(date).after([self.echo(UUID).call(ID)]).enqueue(self.db, DAY)
        with self.tasks.worker():
            self.assertEqual([each.result(f"{PATIENCE_S}s") for each in (job, *job.dependencies)], [DAY, ID])

    def test_a_value_that_would_change_is_refused_and_not_shown(self):
        for annotation, value in (
            (SecretStr, SecretStr(SECRET)),
            (SecretStr, SECRET),
            (Login, Login(password=SECRET)),
            (list[Account], [Account(SecretStr(SECRET))]),
            (Login, {"pasword": SECRET}),
            (int, SECRET),
            (Order, Rush(orderId=ID)),
            (dict[str, Any], {SECRET: DAY}),
            (dict[str, Any], {SECRET: object()}),
            (float, float("nan")),
            (float, float("inf")),
        ):
            with self.subTest(annotation):
                with self.assertRaisesRegex(TypeError, "the argument 'value'") as raised:
                    self.echo(annotation).enqueue(self.db, value)
                self.assertNotIn(SECRET, "".join(traceback.format_exception(raised.exception)))

    def test_a_wrong_argument_from_sql_makes_a_dead_letter(self):
        task = self.echo(Order)
        for value, error in (
            ({"args": [{"orderId": str(ID), "days": [SECRET]}]}, "argument 'value' .* days.0: "),
            ({"kwargs": {"value": {}}}, "argument 'value' .* orderId: Field required"),
            ({}, "missing a required argument: 'value'"),
            ({"args": [{}], "kwargs": {"other": 1}}, "unexpected keyword argument 'other'"),
        ):
            status = self.failure(msg.enqueue(self.db, task.topic, value))
            self.assertEqual((status["state"], status["attempts"]), ("dead", 1))
            self.assertRegex(status["error"], error)
            self.assertNotIn(SECRET, status["error"] + status["detail"])
        self.assertEqual(self.calls, [])

    def test_an_unusable_annotation_refuses_only_its_own_argument(self):
        def task(day: "date", part: "Fraction" = None, db: sqlite3.Connection = None) -> "Fraction":
            return day.year

        task = self.task(task)
        self.assertEqual(self.result(task, DAY), 2030)
        self.assertRaisesRegex(TypeError, "'part' .*'Fraction' is not defined.*at run time", task.call, DAY, 1)
        self.assertRaisesRegex(TypeError, "annotation of the argument 'db'", task.call, DAY, db=1)
        status = self.failure(msg.enqueue(self.db, task.topic, {"args": ["2030-05-01", 1]}, max_attempts=2))
        self.assertIn(status["state"], ("ready", "delayed"))
        self.assertIn("'Fraction' is not defined", status["error"])

    def test_postponed_annotations_may_name_later_types(self):
        code = """from __future__ import annotations
import dataclasses, datetime, sqlite_msg
tasks = sqlite_msg.Tasks("other.db", "local", pydantic=True)
@tasks.task
def echo(trip: Trip) -> Trip:
    return trip
@dataclasses.dataclass
class Trip:
    stop: Stop
def refused():
    try:
        echo.call(None)
    except TypeError as error:
        return "'Stop' is not defined" in str(error)
print(refused())
@dataclasses.dataclass
class Stop:
    day: datetime.date
with tasks.connect() as db:
    job = echo.enqueue(db, Trip(Stop(datetime.date.min)))
print(tasks.drain(), job.result(0))"""
        printed = self.run_program(sys.executable, "-c", code)
        self.assertEqual(printed, "True\n1 Trip(stop=Stop(day=datetime.date(1, 1, 1)))\n")

    def test_annotations_need_no_quotes(self):
        code = """import datetime, sqlite_msg
tasks = sqlite_msg.Tasks("other.db", "local", pydantic=True)
def declare():
    @tasks.task
    def first[T: datetime.date](days: Days, other: T, unknown: Unknown = None) -> list[Day]:
        return [days[0], other]
    Day = datetime.date
    return first
first = declare()
type Days = list[datetime.date]
with tasks.connect() as db:
    job = first.enqueue(db, [datetime.date.min], datetime.date.max)
print(tasks.drain(), [day.year for day in job.result(0)])"""
        self.assertEqual(self.run_program(sys.executable, "-c", code), "1 [1, 9999]\n")

    def test_a_result_that_does_not_fit_is_lost(self):
        def wrong() -> UUID:
            self.calls.append(1)
            return SECRET

        async def secret() -> SecretStr:
            self.calls.append(2)
            return SecretStr(SECRET)

        for function in (wrong, secret):
            with self.assertLogs("sqlite_msg", "WARNING") as logs, self.assertRaises(msg.ResultLost) as raised:
                self.result(self.task(function))
            self.assertNotIn(SECRET, raised.exception.reason)
            self.assertEqual([("cannot be stored" in line, SECRET in line) for line in logs.output], [(True, False)])
        self.assertEqual(self.calls, [1, 2])

    def test_a_result_of_an_earlier_deployment_that_does_not_fit_raises(self):
        def label() -> UUID: ...

        earlier = self.new_tasks()
        job = earlier.task(name="label")(lambda: "text").enqueue(self.db)
        earlier.drain()
        self.tasks.task(label)
        self.assertRaisesRegex(TypeError, "stored result of the task 'label'", self.tasks.job(job.id).result, 0)

    def test_a_step_returns_the_same_value_in_a_replay(self):
        def photo() -> bytes:
            return b"\xff"

        def task():
            step = self.tasks.current_job.step
            self.calls.append([
                step("method", Shop().price, 1),
                step("partial", functools.partial(Shop().price, 2)),
                step("decorated", supplying(3)(Shop().price)),
                step("object", Shop()),
                step("class", Line, Decimal(4)),
                step("bytes", photo),
                step("lambda", lambda: (5,)),
                step("built-in", max, 6, 0),
            ])
            self.tasks.current_job.sleep("nothing", 0)
            if len(self.calls) == 1:
                raise msg.Snooze(0)

        self.result(self.task(task))
        expected = [Decimal(1), Decimal(2), Decimal(3), ID, Line(Decimal(4)), b"\xff", [5], 6]
        self.assertEqual(repr(self.calls), repr([expected] * 2))

    def test_a_step_result_that_does_not_fit_makes_a_dead_letter(self):
        def login() -> Login:
            return Login(password=SECRET)

        for function, error in ((login, "not come back equal"), (lambda: DAY, "annotate its function")):
            task = self.task(lambda function=function: self.tasks.current_job.step("one", function))
            status = self.failure(task.enqueue(self.db).id)
            self.assertEqual((status["state"], status["attempts"]), ("dead", 1))
            self.assertRegex(status["error"], f"the step 'one'.*{error}")

    def test_async_tasks_and_steps_are_converted(self):
        async def price(amount) -> Decimal:
            return Decimal(amount)

        def later(amount) -> Awaitable[Decimal]:
            return price(amount)

        async def total(day: date) -> Line:
            step = self.tasks.current_job.step
            return Line(await step("a", price, day.year) + await step("b", later, 1))

        task = self.task(total)
        for options in ({}, {"concurrency": 2}, {"threads": 2}):
            with self.subTest(options), self.tasks.worker(**options):
                self.assertEqual(task.enqueue(self.db, DAY).result(timeout_ms=PATIENCE_S * 1000), Line(Decimal(2031)))

    def test_an_async_task_that_cannot_start_leaves_no_coroutine_behind(self):
        async def task(): ...

        async def drain():
            self.assertRaisesRegex(RuntimeError, "drain_async", self.tasks.drain)

        self.task(task).enqueue(self.db)
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", RuntimeWarning)
            asyncio.run(drain())
            gc.collect()
        self.assertEqual([str(each.message) for each in caught if each.category is RuntimeWarning], [])

    def test_each_task_may_choose(self):
        plain = self.echo(date, pydantic=False)
        self.assertEqual(self.result(plain, "text"), "text")
        self.assertRaisesRegex(TypeError, "JSON cannot hold.*pydantic=True", plain.enqueue, self.db, DAY)
        self.assertRaisesRegex(TypeError, "JSON cannot hold.*pydantic=True", plain.call, DAY)
        self.tasks = self.new_tasks()
        self.assertEqual(self.result(self.echo(date, pydantic=True), DAY), DAY)

    def test_only_the_option_needs_pydantic(self):
        code = """import sys, sqlite_msg
sys.modules["pydantic"] = None
tasks = sqlite_msg.Tasks("other.db", "local")
with tasks.connect() as db:
    job = tasks.task(name="plain")(lambda: tasks.current_job.step("one", int)).enqueue(db)
print(tasks.drain(), job.result(0), flush=True)
tasks.task(name="typed", pydantic=True)(lambda: None)"""
        printed = self.run_program(sys.executable, "-c", code, fails=True)
        self.assertRegex(printed, r"(?s)^1 0\n.*ImportError: pydantic=True needs .*sqlite-msg\[pydantic\]")

    def test_a_decorator_may_supply_an_argument(self):
        def bill(session, customer):
            return [session, customer]

        for pydantic in (False, True):
            for decorator in (supplying("s"), lambda f: functools.wraps(f)(lambda customer: f("s", customer))):
                task = self.task(decorator(bill), pydantic=pydantic)
                self.assertEqual([self.result(task, 7), self.result(task, customer=7)], [["s", 7]] * 2)
                self.assertRaisesRegex(TypeError, "too many", task.enqueue, self.db, 1, 2, 3)
                self.assertRaisesRegex(TypeError, "cannot be called this way", task.enqueue, self.db, 1, other=2)
            self.assertRaisesRegex(TypeError, "too many", task.call, 1, 2)
            self.assertRaisesRegex(TypeError, "missing", task.call)
            self.assertRaisesRegex(TypeError, "missing", self.task(functools.cache(bill), pydantic=pydantic).call, 1)
            scheduled = self.task(supplying("s", 7)(bill), pydantic=pydantic, schedule="0 0 1 1 *")
            self.assertEqual(self.result(scheduled), ["s", 7])

    def test_the_arguments_beside_a_supplied_one_find_their_annotations(self):
        def unusable(db: sqlite3.Connection, id: UUID, day: date = DAY):
            return [id.int, day.year]

        def unannotated(db, id: UUID, day: date):
            return [id.int, day.year]

        def leftmost(db: str, id: UUID, day: date):
            return [id.int, day.year]

        def last(id: UUID, day: date, db: "Fraction"):
            return [id.int, day.year]

        def usable_last(id: UUID, day: date, db: str):
            return [id.int, day.year]

        named = functools.wraps(usable_last)(lambda id, day: usable_last(id, day, "db"))
        for function in (*map(supplying("db"), (unusable, unannotated, leftmost)), supplying(db="db")(last), named):
            with self.subTest(function.__name__):
                task = self.task(function)
                self.assertEqual([self.result(task, ID, DAY), self.result(task, ID, day=DAY)], [[7, 2030]] * 2)
                self.assertRaisesRegex(TypeError, "argument 'day'", task.call, ID, "never")
        task = self.task(supplying(db="db")(usable_last))
        self.assertRaisesRegex(TypeError, "pass it by keyword", task.call, "2030-05-01", "text")
        self.assertEqual(self.result(task, id=ID, day=DAY), [7, 2030])


@dataclass
class Later:
    day: date


class MongoDB(Local):
    target = MONGODB
