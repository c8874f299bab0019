"""The command `quipu-spark`. Its report, errors and exit codes are those of `quipu audit`."""

import argparse
import contextlib
import json
import os
import sys
from collections.abc import Iterator, Sequence
from importlib import metadata
from pathlib import Path
from typing import NoReturn, cast

from pyspark import SparkConf, SparkContext

from ._audit import MAX_PARTITIONS, Options, run
from ._stage import EXIT_USAGE, AuditError

EXIT_INTERRUPTED = 130
LOOPBACK = {"spark.driver.host": "127.0.0.1", "spark.driver.bindAddress": "127.0.0.1", "spark.ui.enabled": "false"}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise AuditError("usage", message, f"see `{self.prog} --help`", EXIT_USAGE)


def _setting(text: str) -> tuple[str, str]:
    key, separator, value = text.partition("=")
    if not (key and separator):
        raise argparse.ArgumentTypeError("expected KEY=VALUE")
    return key, value


def _master(text: str) -> str:
    # Spark's launcher answers any other text with a stack trace.
    if not text.startswith(("spark://", "k8s://", "yarn", "local")):
        raise argparse.ArgumentTypeError("expected spark://HOST:PORT, k8s://HOST:PORT, yarn or local[CORES]")
    return text


def _version() -> str:
    try:
        return metadata.version("quipu-spark")
    except metadata.PackageNotFoundError:
        return "(not installed)"


def _output_parser() -> _Parser:
    """Parses `--output` alone: it may stand anywhere, and it sets the format of errors in the other arguments."""
    parser = _Parser(prog="quipu-spark", add_help=False, allow_abbrev=False)
    default = os.environ.get("QUIPU_OUTPUT") or "text"
    parser.add_argument("--output", choices=["text", "json"], default=default, help="format of the report and errors")
    return parser


def _parser() -> _Parser:
    parser = _Parser(prog="quipu-spark", description="Run Quipu's audit on Apache Spark.", allow_abbrev=False)
    parser.add_argument("--version", action="version", version=f"quipu-spark {_version()}")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("script", help="print the path of the script to give to spark-submit")
    audit = commands.add_parser(
        "audit",
        help="audit an archive",
        description="Audit an archive on Spark, with the report and the exit codes of `quipu audit`.",
        parents=[_output_parser()],
        allow_abbrev=False,
    )
    add = audit.add_argument
    add("archive", metavar="ARCHIVE", help="a directory that every machine sees at one path, or s3://BUCKET/PREFIX")
    add("--genesis", metavar="FILE", required=True, help="the genesis file, from a trusted source")
    add("--expect", metavar="HEIGHT:HASH", help="a block that the archive must contain")
    add("--max-findings", metavar="N", type=int, help="report at most this many findings")

    add = audit.add_argument_group("options for Spark").add_argument
    add("--master", metavar="URL", type=_master, help="such as spark://HOST:7077 (default: Spark's, or else local[*])")
    add("--conf", metavar="KEY=VALUE", type=_setting, action="append", default=[], help="a Spark setting; repeatable")
    add("--quipu", metavar="FILE", help="ship this program to the executors (default: quipu on each one's PATH)")
    add("--partitions", metavar="N", type=int, help=f"1 to {MAX_PARTITIONS} (default: by cores and segments)")
    add("--scratch", metavar="DIR", help="where executors write temporary files (default: Spark's local directories)")
    add("--verbose", action="store_true", help="show Spark's log")

    add = audit.add_argument_group("options for an archive in S3").add_argument
    add("--s3-endpoint", metavar="URL", help="an S3-compatible server (default: AWS_ENDPOINT_URL, or else Amazon S3)")
    add("--s3-region", metavar="REGION", help="the bucket's region (default: AWS_REGION, or else us-east-1)")
    add("--s3-credentials", choices=["key", "role", "anonymous"], help="how to sign requests (default: key)")
    add("--s3-timeout", metavar="TIME", help="the time limit of one request")
    add("--s3-retries", metavar="N", type=int, help="how often to retry a request after a transient failure")
    add("--s3-addressing", choices=["path", "virtual"], help="whether the path or the host name has the bucket")
    return parser


@contextlib.contextmanager
def _spark(arguments: argparse.Namespace) -> Iterator[SparkContext]:
    """Starts Spark with the given settings, then those of spark-submit and spark-defaults.conf, then ours."""
    given = [*arguments.conf, *([("spark.master", arguments.master)] if arguments.master else [])]
    # Only the JVM knows the effective master, and no public call starts it without also opening the driver's ports.
    SparkContext._ensure_initialized(conf=SparkConf().setAll(given))
    conf = SparkConf().setAll(given)
    defaults = {"spark.master": "local[*]"}
    if (conf.get("spark.master") or "local").startswith("local"):
        defaults |= LOOPBACK
        os.environ.setdefault("PYSPARK_PYTHON", sys.executable)
    for key, value in defaults.items():
        conf.setIfMissing(key, value)
    if conf.get("spark.app.name") in (None, "pyspark-shell", "__main__.py"):
        conf.setAppName("quipu audit")
    if not sys.stderr.isatty():
        conf.set("spark.ui.showConsoleProgress", "false")
    if not arguments.verbose:
        _quieten_log()
    with SparkContext(conf=conf) as context:
        yield context


def _quieten_log() -> None:
    """Keeps only the scheduler's warnings, which tell of lost executors and of a cluster without free resources."""
    assert SparkContext._jvm, "the JVM has been started"
    log4j = SparkContext._jvm.org.apache.logging.log4j
    log4j.core.config.Configurator.setRootLevel(log4j.Level.OFF)
    log4j.core.config.Configurator.setLevel("org.apache.spark.scheduler.TaskSchedulerImpl", log4j.Level.WARN)


def _audit(arguments: argparse.Namespace, output: str) -> int:
    options = cast(Options, {name: getattr(arguments, name) for name in Options.__optional_keys__})
    with contextlib.ExitStack() as stack:

        def start() -> SparkContext:
            return stack.enter_context(_spark(arguments))

        exit_code, stdout, stderr = run(start, arguments.archive, arguments.genesis, options, output)
    # The exit code still tells the verdict if the reader has closed the pipe.
    with contextlib.suppress(BrokenPipeError):
        print(stdout, end="", flush=True)
    print(stderr, end="", file=sys.stderr)
    return exit_code


def main(words: Sequence[str] | None = None) -> int:
    """Runs the command, and returns its exit code."""
    output = "text"
    try:
        known, others = _output_parser().parse_known_args(words)
        output = known.output
        arguments = _parser().parse_args(others)
        if arguments.command == "script":
            print(Path(__file__).with_name("__main__.py"))
            return 0
        return _audit(arguments, output)
    except AuditError as error:
        fields = {"code": error.code, "hint": error.hint, "message": error.message}
        print(json.dumps({"error": fields}) if output == "json" else f"error: {error}", file=sys.stderr)
        return error.exit_code
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
