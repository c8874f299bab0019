"""The audit as a Spark job. `quipu` does all checking and sorting, and Spark only routes its packets.

    list -> map -> shuffle -> reduce -> shuffle -> replay -> shuffle -> report
                      '-> plan, which the three later stages read first

Only `list` runs on the driver, which therefore holds no more than the tasks, the plan and the report.
"""

import dataclasses
import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypedDict, Unpack

from py4j.protocol import Py4JError
from pyspark import SparkContext, cloudpickle
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from . import _stage
from ._stage import COORDINATOR, EXIT_USAGE, AuditError, Printed, Stages, find_task_error

# Executors then need no copy of this package.
cloudpickle.register_pickle_by_value(_stage)

MAX_PARTITIONS = 4096
MAX_GENESIS_BYTES = 1 << 20
# By default, there are at least this many partitions for each core, and at most this many segments for each partition.
PARTITIONS_PER_CORE = 2
SEGMENTS_PER_PARTITION = 8
# Segments differ in size, so smaller map tasks balance better.
MAP_TASKS_PER_PARTITION = 4

S3_PLACE_VARIABLES = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_REGION", "AWS_DEFAULT_REGION")
S3_KEY_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
# The options that `quipu audit` gets unchanged.
PASSED_ON = (
    "expect",
    "max_findings",
    "s3_endpoint",
    "s3_region",
    "s3_credentials",
    "s3_timeout",
    "s3_retries",
    "s3_addressing",
)

StrPath = str | os.PathLike[str]


class Options(TypedDict, total=False):
    """The keyword arguments of `audit`. Each is the option of `quipu-spark audit` with the same name."""

    partitions: int | None
    quipu: StrPath | None
    scratch: StrPath | None
    expect: str | None
    max_findings: int | None
    s3_endpoint: str | None
    s3_region: str | None
    s3_credentials: Literal["key", "role", "anonymous"] | None
    s3_timeout: str | None
    s3_retries: int | None
    s3_addressing: Literal["path", "virtual"] | None


@dataclass(frozen=True)
class Report:
    """The verdict of an audit."""

    ok: bool
    """Whether the archive passed."""
    findings: list[dict[str, str]]
    """Each has a `kind`, a `detail`, and its place as a `height`, `key` or `file`."""
    json: dict[str, Any]
    """The whole report, as `quipu audit --output json` prints it."""


def audit(spark: SparkSession, archive: StrPath, genesis: StrPath, **options: Unpack[Options]) -> Report:
    """Audits `archive`, a directory that every executor sees at the same path or `s3://BUCKET/PREFIX`.

    Only the driver needs the file `genesis`. A damaged or forged archive gives a report with findings, and
    `AuditError` means that there is no verdict.
    """
    if unknown := sorted(options.keys() - Options.__optional_keys__):
        raise TypeError(f"audit() got an unexpected keyword argument {unknown[0]!r}")
    exit_code, stdout, _ = run(lambda: spark.sparkContext, archive, genesis, options, "json")
    report = json.loads(stdout)
    return Report(ok=exit_code == 0, findings=report["findings"], json=report)


def run(
    context: Callable[[], SparkContext], archive: StrPath, genesis: StrPath, options: Options, output: str
) -> Printed:
    """Runs all stages. It calls `context` only after the first one, so that most mistakes do not wait for Spark."""
    partitions = options.get("partitions")
    if partitions is not None and not 1 <= partitions <= MAX_PARTITIONS:
        message = f"the number of partitions must be from 1 to {MAX_PARTITIONS}, not {partitions}"
        raise AuditError("usage", message, exit_code=EXIT_USAGE)
    stages = _prepare(os.fspath(archive), os.fspath(genesis), options)
    packets = list(stages.packets("list", []))
    tasks = [payload for partition, payload in packets if partition != COORDINATOR]
    listed = [payload for partition, payload in packets if partition == COORDINATOR]
    try:
        spark = context()
        partitions = partitions or _default_partitions(len(tasks), spark.defaultParallelism)
        return _run_on_executors(spark, dataclasses.replace(stages, partitions=partitions), tasks, listed, output)
    except (Py4JError, PySparkException) as error:
        text = str(error)
        raise find_task_error(text) or _spark_error(text) from error


def _run_on_executors(
    spark: SparkContext, stages: Stages, tasks: list[bytes], listed: list[bytes], output: str
) -> Printed:
    if stages.program:
        spark.addFile(Path(stages.program).as_uri())
    shuffled = stages.partitions + 1
    segments = spark.parallelize(tasks, max(1, min(len(tasks), MAP_TASKS_PER_PARTITION * stages.partitions)))
    mapped = segments.mapPartitions(stages.map).partitionBy(shuffled, stages.shuffle_partition)
    # This reads only the coordinator's partition. Spark keeps the shuffle's files, so the map runs once.
    plan = spark.runJob(mapped, partial(stages.plan, listed), [stages.partitions])
    reduced = mapped.mapPartitionsWithIndex(partial(stages.reduce, plan))
    reduced = reduced.partitionBy(shuffled, stages.shuffle_partition)
    replayed = reduced.mapPartitionsWithIndex(partial(stages.replay, plan)).partitionBy(1, int)
    printed: Printed = replayed.mapPartitions(partial(stages.report, plan, output)).collect()[0]
    return printed


def _default_partitions(segments: int, cores: int) -> int:
    return min(MAX_PARTITIONS, max(1, PARTITIONS_PER_CORE * cores, segments // SEGMENTS_PER_PARTITION))


def _prepare(archive: str, genesis: str, options: Options) -> Stages:
    """Makes the arguments independent of the driver's files, working directory and environment."""
    values: dict[str, object] = dict(options)
    words = [f"--{name.replace('_', '-')}={values[name]}" for name in PASSED_ON if values.get(name) is not None]
    variables: list[str] = []
    if "://" in archive:
        variables += S3_PLACE_VARIABLES
        variables += S3_KEY_VARIABLES if options.get("s3_credentials") in (None, "key") else ()
    elif archive:
        archive = str(Path(archive).absolute())
    program, scratch = options.get("quipu"), options.get("scratch")
    return Stages(
        archive=archive,
        genesis_name=genesis,
        genesis=_read_genesis(genesis),
        options=words,
        environment={name: os.environ.get(name) for name in variables},
        program=os.path.realpath(program) if program else None,
        scratch=str(Path(scratch).absolute()) if scratch else None,
    )


def _read_genesis(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            genesis = file.read(MAX_GENESIS_BYTES + 1)
    except OSError as error:
        raise AuditError("genesis", f"{path}: cannot read it: {error.strerror}") from None
    if len(genesis) > MAX_GENESIS_BYTES:
        raise AuditError("genesis", f"{path} has more than {MAX_GENESIS_BYTES >> 20} MiB, so it is no genesis file")
    return genesis


def _spark_error(text: str) -> AuditError:
    """Shortens one of Spark's own failures to the lines that name an error."""
    lines = [line.removeprefix(": ") for line in text.splitlines() if line[:1].strip()]
    noise = ("An error occurred while calling", "Traceback", "Driver stacktrace", "Caused by")
    causes = dict.fromkeys(line for line in lines if not line.startswith(noise))
    hint = "Spark's log has the details; `quipu-spark audit --verbose` shows it"
    if "JAVA_GATEWAY_EXITED" in text:
        hint = "check that Java 17 or later is on the PATH or in JAVA_HOME, and that Spark's settings are valid"
    return AuditError("spark", "Spark failed: " + " ".join(list(causes)[:3]), hint)
