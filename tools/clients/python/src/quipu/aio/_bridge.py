"""Runs the blocking client's code in an asyncio task, so that retries, routing and verification exist only once.

Each call gets a greenlet, which is a second stack on the loop's thread. Instead of blocking, the call passes an
awaitable to its task, and gets back the result or the exception. Cancellation is such an exception, so it unwinds the
call through its `with` blocks.
"""

import contextvars
from collections.abc import Awaitable, Callable
from typing import TypeVar, cast

import greenlet  # type: ignore[import-untyped]
import quipu

T = TypeVar("T")


class _Call(greenlet.greenlet):  # type: ignore[misc]
    pass


async def run(runtime: quipu._Runtime, function: Callable[[], T]) -> T:
    """Calls `function`, which may use `wait`."""
    call = _Call(function)
    context = contextvars.copy_context()
    context.run(quipu._runtime.set, runtime)
    call.gr_context = context
    passed = call.switch()
    while not call.dead:
        try:
            result = await passed
        except BaseException as error:
            call.parent = greenlet.getcurrent()  # the garbage collector may close this coroutine from any greenlet
            passed = call.throw(type(error), error, error.__traceback__)
        else:
            passed = call.switch(result)
    return cast(T, passed)


def wait(awaitable: Awaitable[T]) -> T:
    """`await` for a function that `run` has called."""
    if not isinstance(call := greenlet.getcurrent(), _Call):
        raise quipu.InvalidType("an object from quipu.aio works only with quipu.aio.Client")
    return cast(T, call.parent.switch(awaitable))
