"""Runs one stage of `quipu audit` as a subprocess, and exchanges packets with it.

This is all the code that runs on executors. It travels with each job, so it must not import the rest of the package.

A packet is a partition (u32, little-endian), a length (the same), and that many bytes, which only `quipu` understands.
"""

import contextlib
import itertools
import json
import os
import re
import socket
import struct
import subprocess
import tempfile
import threading
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from pyspark import SparkFiles, TaskContext

# A partition and a payload.
Packet = tuple[int, bytes]
# The exit code, standard output and standard error of the last stage.
Printed = tuple[int, str, str]

HEADER = "<II"
HEADER_BYTES = struct.calcsize(HEADER)
COORDINATOR = 0xFFFF_FFFF
MAX_PACKET_BYTES = 4 << 20
# Only the end of a stage's standard error is kept.
MAX_ERROR_BYTES = 16 << 10

EXIT_FAILURE = 1
EXIT_USAGE = 2
EXIT_FINDINGS = 3
EXIT_UPGRADE_NEEDED = 7

# Spark hands a task's exception to the driver as text, so a task's error is encoded behind this mark.
ERROR_MARK = "quipu-error:"


class AuditError(Exception):
    """The audit could not be completed. This says nothing about the archive's validity.

    `code` and `exit_code` are stable, and are those of `quipu` if it reported the error.
    """

    def __init__(self, code: str, message: str, hint: str | None = None, exit_code: int = EXIT_FAILURE) -> None:
        super().__init__(code, message, hint, exit_code)
        self.code = code
        self.message = message
        self.hint = hint
        self.exit_code = exit_code

    def __str__(self) -> str:
        return f"{self.message}\nhint: {self.hint}" if self.hint else self.message


def find_task_error(text: str) -> AuditError | None:
    """Returns the error of a stage that the text of a Spark exception carries, if any."""
    found = re.search(f"{ERROR_MARK}([0-9a-f]+)", text)
    return AuditError(*json.loads(bytes.fromhex(found[1]))) if found else None


@dataclass(frozen=True)
class Stages:
    """Everything that a machine needs to run any stage of one audit."""

    archive: str
    genesis_name: str
    genesis: bytes = field(repr=False)
    options: Sequence[str]
    # Overrides the environment of `quipu`, and None removes a variable. Credentials travel here.
    environment: dict[str, str | None] = field(repr=False)
    # The driver's path of a program that is shipped to the executors. Without one, all look on their PATH.
    program: str | None
    scratch: str | None
    partitions: int = 1

    def packets(self, stage: str, inputs: Iterable[bytes]) -> Iterator[Packet]:
        """Runs a stage, and yields its packets as they come. They count only if the iteration ends without an error."""
        with self._start(stage, "json", inputs) as process:
            is_whole = yield from _read_packets(process.stdout)
            process.finish(success=[0])
            if not is_whole:
                raise _protocol_error("its output ends inside a packet")

    def map(self, tasks: Iterable[bytes]) -> Iterator[Packet]:
        """A task: checks some segments."""
        with _failing_task():
            yield from self.packets("map", tasks)

    def plan(self, listed: Sequence[bytes], packets: Iterable[Packet]) -> Iterator[bytes]:
        """A task: makes the plan from the coordinator's packets."""
        with _failing_task():
            yield from _payloads(self.packets("plan", itertools.chain(listed, _payloads(packets))))

    def reduce(self, plan: Sequence[bytes], index: int, packets: Iterable[Packet]) -> Iterator[Packet]:
        """A task: reduces a partition. The coordinator's has already gone into the plan."""
        if index < self.partitions:
            with _failing_task():
                yield from self.packets("reduce", itertools.chain(plan, _payloads(packets)))

    def replay(self, plan: Sequence[bytes], index: int, packets: Iterable[Packet]) -> Iterator[Packet]:
        """A task: replays a partition, or passes the coordinator's on to the report."""
        if index < self.partitions:
            with _failing_task():
                yield from self.packets("replay", itertools.chain(plan, _payloads(packets)))
        else:
            yield from packets

    def report(self, plan: Sequence[bytes], output: str, packets: Iterable[Packet]) -> Iterator[Printed]:
        """A task: makes the report in the format `output`."""
        with _failing_task(), self._start("report", output, itertools.chain(plan, _payloads(packets))) as process:
            stdout = process.stdout.read().decode(errors="replace")
            exit_code, stderr = process.finish(success=[0, EXIT_FINDINGS])
            if not stdout:
                raise _stage_error(exit_code, stderr.strip() or "quipu printed no report")
        yield exit_code, stdout, stderr

    def shuffle_partition(self, partition: int) -> int:
        """Spark's partition for a packet's. The coordinator has one more partition after the others."""
        return min(partition, self.partitions)

    @contextlib.contextmanager
    def _start(self, stage: str, output: str, inputs: Iterable[bytes]) -> Iterator["_Process"]:
        """Starts a stage in a scratch directory of its own, and ends and removes both on exit."""
        task = TaskContext.get()
        program, scratch = self.program or "quipu", None
        if task:
            program = SparkFiles.get(Path(self.program).name) if self.program else program
            scratch = self.scratch or _spark_local_directory(task.partitionId())
        variables = {**os.environ, **self.environment}
        environment = {name: value for name, value in variables.items() if value is not None}
        with contextlib.ExitStack() as stack:
            try:
                if scratch:
                    os.makedirs(scratch, exist_ok=True)
                folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quipu-spark-", dir=scratch))
                stderr = stack.enter_context(tempfile.TemporaryFile(dir=folder))
                genesis = Path(folder, "genesis.toml")
                genesis.write_bytes(self.genesis)
            except OSError as error:
                message = f"cannot write temporary files on {socket.gethostname()}: {error}"
                raise AuditError("scratch", message, "choose another directory with --scratch") from None
            command = [program, f"--output={output}", "audit", self.archive, f"--genesis={genesis}", *self.options]
            command += [f"--stage={stage}", f"--partitions={self.partitions}", f"--scratch={folder}"]
            process = _Process(command, environment, inputs, stderr)
            stack.callback(process.kill)
            try:
                yield process
            except AuditError as error:
                message = error.message.replace(str(genesis), self.genesis_name)
                message += f" (stage {stage} on {socket.gethostname()})" if task else ""
                raise AuditError(error.code, message, error.hint, error.exit_code) from None


class _Process:
    """A running stage. It writes while it reads, so a thread feeds it while the caller drains `stdout`."""

    def __init__(
        self, command: Sequence[str], environment: dict[str, str], inputs: Iterable[bytes], stderr: IO[bytes]
    ) -> None:
        pipe = subprocess.PIPE
        try:
            self._child = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=stderr)
        except OSError as error:
            message = f"cannot run {command[0]} on {socket.gethostname()}: {error.strerror}"
            hint = "put quipu on the PATH of the driver and of every executor, or ship it with --quipu FILE"
            raise AuditError("no_program", message, hint) from None
        assert self._child.stdin and self._child.stdout, "both are pipes"
        self.stdout = self._child.stdout
        self._stderr = stderr
        self._input_error: BaseException | None = None
        self._feeder = threading.Thread(target=self._feed, args=(self._child.stdin, inputs), daemon=True)
        self._feeder.start()

    def _feed(self, stdin: IO[bytes], inputs: Iterable[bytes]) -> None:
        try:
            for payload in inputs:
                try:
                    stdin.write(struct.pack(HEADER, 0, len(payload)) + payload)
                except BrokenPipeError:
                    # The stage has ended, and its exit code says why.
                    return
        except BaseException as error:
            # The stage must not take a part of its input for the whole.
            self._input_error = error
            self._child.kill()
        finally:
            with contextlib.suppress(BrokenPipeError):
                stdin.close()

    def finish(self, success: Sequence[int]) -> tuple[int, str]:
        """Waits for the stage, and returns its exit code and standard error if that code is in `success`."""
        exit_code = self._child.wait()
        self._feeder.join()
        if self._input_error:
            raise self._input_error
        self._stderr.seek(max(0, self._stderr.seek(0, os.SEEK_END) - MAX_ERROR_BYTES))
        stderr = self._stderr.read().decode(errors="replace")
        if exit_code not in success:
            raise _stage_error(exit_code, stderr.strip())
        return exit_code, stderr

    def kill(self) -> None:
        """Ends the stage if it still runs."""
        self._child.kill()
        self._child.wait()
        self.stdout.close()


def _read_packets(stream: IO[bytes]) -> Generator[Packet, None, bool]:
    """Yields the packets up to the end of the stream, and returns whether the last one was whole."""
    while len(header := stream.read(HEADER_BYTES)) == HEADER_BYTES:
        partition, length = struct.unpack(HEADER, header)
        if length > MAX_PACKET_BYTES:
            raise _protocol_error(f"it announces a packet of {length} bytes")
        if len(payload := stream.read(length)) < length:
            return False
        yield partition, payload
    return not header


def _payloads(packets: Iterable[Packet]) -> Iterator[bytes]:
    return (payload for _, payload in packets)


def _spark_local_directory(partition: int) -> str | None:
    """One of the executor's directories for temporary files, which Spark removes with the application."""
    directories = os.environ.get("SPARK_LOCAL_DIRS", "").split(",")
    return directories[partition % len(directories)] or None


def _protocol_error(detail: str) -> AuditError:
    return AuditError("protocol", f"quipu does not write packets: {detail}", "use quipu and quipu-spark of one version")


def _stage_error(exit_code: int, stderr: str) -> AuditError:
    """The error that a stage printed. Its exit code is never that of a verdict."""
    if exit_code < 0:
        hint = "if it ran out of memory, run fewer tasks at a time on each machine"
        return AuditError("killed", f"quipu was killed by signal {-exit_code}", hint)
    passed_on = exit_code if exit_code in (EXIT_USAGE, EXIT_UPGRADE_NEEDED) else EXIT_FAILURE
    try:
        error = json.loads(stderr.splitlines()[-1])["error"]
        return AuditError(error["code"], error["message"], error["hint"], passed_on)
    except (ValueError, LookupError, TypeError):
        message, _, hint = stderr.removeprefix("error: ").partition("\nhint: ")
        return AuditError("stage", message or f"quipu exited with code {exit_code}", hint or None, passed_on)


@contextlib.contextmanager
def _failing_task() -> Iterator[None]:
    """Fails the task on an `AuditError`, so that Spark retries it, in a way that `find_task_error` can decode."""
    try:
        yield
    except AuditError as error:
        raise RuntimeError(f"{ERROR_MARK}{json.dumps(error.args).encode().hex()} {error}") from None
