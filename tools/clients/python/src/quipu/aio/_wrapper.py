"""Derives asynchronous methods, with their types and documentation, from those of the blocking classes."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from functools import partial, wraps
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from quipu.aio._bridge import T
from quipu.aio._writes import call

B = TypeVar("B")
P = ParamSpec("P")


class Wrapper(Generic[B]):
    """The asynchronous form of a blocking object. `slots` limits the concurrent calls, and so the connections."""

    def __init__(self, blocking: B, slots: asyncio.Semaphore) -> None:
        self._blocking, self._slots = blocking, slots

    async def _call(self, function: Callable[[], T]) -> T:
        async with self._slots:
            return await call(function)


def coroutine(method: Callable[Concatenate[B, P], T]) -> Callable[Concatenate[Wrapper[B], P], Coroutine[Any, Any, T]]:
    @wraps(method)
    async def wrapped(self: Wrapper[B], /, *arguments: P.args, **options: P.kwargs) -> T:
        return await self._call(partial(method, self._blocking, *arguments, **options))

    return wrapped


def iterator(
    method: Callable[Concatenate[B, P], Iterator[T]],
) -> Callable[Concatenate[Wrapper[B], P], AsyncGenerator[T, None]]:
    """An iterator takes no slot, because a watch would never return it."""

    @wraps(method)
    async def wrapped(self: Wrapper[B], /, *arguments: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        items = await call(partial(method, self._blocking, *arguments, **options))
        try:
            while (item := await call(lambda: next(items, None))) is not None:
                yield item
        finally:
            if isinstance(items, Generator):
                items.close()

    return wrapped
