"""Runs the steps of scenarios with the Python client: `runner.py NETWORK_DIR [GATEWAY_URL]`.

Each line of the input is one step in JSON, and gets one line with its result or its error. The key of the member NAME
is `NAME.key` in the working directory. The runner only translates; the expected values are in the scenarios.
With a gateway, the members are hosted, and have their tokens in `NAME.token`.
"""

import json
import logging
import secrets
import sys
from collections.abc import Callable
from datetime import datetime
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

import quipu
from quipu.assets import Asset, UnknownRecord
from quipu.responses import Condition, Data, Operation
from quipu.shards import Shards

Json = dict[str, Any]

# The parameters of `Asset` for the fields of an instruction that have another name.
PARAMETERS = {"from": "payer", "to": "payee", "original": "payment"}
# The client has no default id for these, while `quipu tx apply` chooses a random one.
NEED_AN_ID = ("issue", "transfer", "hold", "refund", "force-transfer", "allow", "draw")


class Warnings(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())


@cache
def client_of(member: str) -> quipu.Client:
    key = quipu.read_key(f"{member}.key")
    if len(sys.argv) > 2:
        return quipu.Client(sys.argv[2], key=key, token=Path(f"{member}.token").read_text(), genesis="genesis.toml")
    return quipu.Client.from_folder(sys.argv[1], key=key)


@cache
def shards_of(member: str, namespace: str) -> Shards:
    return Shards(client_of(member), namespace)


@cache
def asset_of(member: str, namespace: str, name: str) -> Asset:
    return Asset(client_of(member), namespace, name)


def given(step: Json, *names: str) -> Json:
    return {name: step[name] for name in names if step.get(name) is not None}


def version_text(version: Any) -> str:
    return f"{version['height']}.{version['position']}"


def condition_of(fields: Json) -> Condition:
    if "version" in fields:
        height, _, position = fields["version"].partition(".")
        return {"version": {"height": height, "position": position}}
    if "value" in fields:
        return {"value": fields["value"]}
    return "absent" if fields.get("absent") else "present"


def operation_of(fields: Json, default_namespace: str) -> Operation:
    namespace = fields.get("namespace", default_namespace)
    if fields["op"] == "put":
        return quipu.put(fields["key"], fields["value"], namespace)
    if fields["op"] == "delete":
        return quipu.delete(fields["key"], namespace)
    return quipu.require(fields["key"], condition_of(fields), namespace)


def apply(step: Json) -> Json:
    operations = [operation_of(fields, step["namespace"]) for fields in step["operations"]]
    if step.get("sharded"):
        shards_of(step["as"], step["namespace"]).apply(operations)
    else:
        client_of(step["as"]).submit(operations)
    return {}


def private_put(step: Json) -> Json:
    return apply(step | {"operations": [{"op": "put", "key": step["key"], "value": step["value"]}]})


def read(step: Json, method: str, subject: Data, *options: str) -> Any:
    """Calls a method that `Client` and `Shards` both have."""
    if step.get("sharded"):
        return getattr(shards_of(step["as"], step["namespace"]), method)(subject, **given(step, *options))
    return getattr(client_of(step["as"]), method)(subject, step["namespace"], **given(step, *options))


def get(step: Json) -> Json:
    entry = read(step, "get", step["key"], "at")
    return {"value": entry and entry["value"], "version": entry and version_text(entry["version"])}


def scan(step: Json) -> Json:
    entries = read(step, "scan", step["prefix"], "at", "reverse")
    return {"entries": [[entry["key"], entry["value"]] for entry in entries]}


def history(step: Json) -> Json:
    changes = [change for change in read(step, "history", step["key"], "since", "until") if not change.get("moved")]
    return {"values": [change["value"] for change in changes], "times": [change.get("time") for change in changes]}


def watch(step: Json) -> Json:
    prefix = quipu.as_bytes(step["prefix"])
    events = client_of(step["as"]).watch(step["from"], step["namespace"], status="applied", prefix=prefix)
    writes = (
        [operation["key"], operation.get("value")]
        for event in events
        if event[0] == "transaction"
        for operation in event[1]["operations"]
        if operation["kind"] != "require" and operation["namespace"] == step["namespace"]
        if quipu.as_bytes(operation["key"]).startswith(prefix)
    )
    return {"writes": list(islice(writes, int(step["count"])))}


def instruct(step: Json) -> Json:
    fields = dict(step["instruction"])
    op = fields.pop("op")
    asset = asset_of(step["as"], fields.pop("namespace", step["namespace"]), fields.pop("asset"))
    if op in NEED_AN_ID:
        fields.setdefault("id", secrets.token_hex(16))
    if "decimals" in fields:
        fields["decimals"] = int(fields["decimals"])
    if "deadline" in fields:
        fields["deadline"] = datetime.fromisoformat(fields["deadline"])
    if fields.pop("withdraw", False):
        fields["account"] = None
    if op == "allow":
        fields["limit"] = fields.pop("amount")
    arguments = {PARAMETERS.get(name, name): value for name, value in fields.items()}
    return {"repeated": getattr(asset, op.replace("-", "_"))(**arguments, **given(step, "memo"))["repeated"]}


def asset_in(step: Json) -> Asset:
    return asset_of(step["as"], step["namespace"], step["asset"])


def balance(step: Json) -> Json:
    record = asset_in(step).balance(step["account"], **given(step, "at"))
    return {name: record and record.get(name) for name in ("available", "held", "status")}


def statement(step: Json) -> Json:
    postings = asset_in(step).statement(step["account"], **given(step, "since", "until"))
    return {"postings": [[posting["kind"], posting["amount"]] for posting in postings]}


def payments(step: Json) -> Json:
    found = asset_in(step).payments(step["payee"], step["from"])
    return {"ids": [payment["id"] for payment, _ in islice(found, int(step["count"]))]}


STEPS: dict[str, Callable[[Json], Json]] = {
    run.__name__: run for run in (apply, private_put, get, scan, history, watch, instruct, balance, statement, payments)
}


def code_of(error: quipu.Error) -> str:
    if isinstance(error, quipu.Failed):
        return error.detail or str(error.result["reason"])
    if isinstance(error, quipu.Refused):
        return error.code
    if isinstance(error, UnknownRecord):
        return error.detail
    return "invalid_request" if isinstance(error, quipu.InvalidValue | quipu.InvalidType) else type(error).__name__


def outcome_of(step: Json) -> Json:
    if step["do"] not in STEPS:
        return {"error": "unsupported", "message": f"the Python client has no call for {step['do']}"}
    try:
        return {"result": STEPS[step["do"]](step)}
    except quipu.Error as error:
        return {"error": code_of(error), "message": str(error)}


def main() -> None:
    warnings = Warnings()
    logging.getLogger("quipu").addHandler(warnings)
    for line in sys.stdin.buffer:
        warnings.texts = []
        outcome = outcome_of(quipu.read_json(line)) | {"warnings": warnings.texts}
        print(json.dumps(outcome, default=lambda data: {"hex": data.hex()}), flush=True)


if __name__ == "__main__":
    main()
