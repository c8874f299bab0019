"""Prints the verdicts of `tools/verifiers/verify.py` on policies and cosignatures (section 28 of FORMAT.md).

    python3 ledger/tests/independent/judge_witnesses.py ledger/vectors-witnesses.json

The output is a JSON list with the `names` of each example, first of `cosignatures` and then of `policies`."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tools/verifiers"))

import verify as v  # type: ignore[import-not-found]


def judge(vectors: dict[str, Any], example: dict[str, Any]) -> list[str] | None:
    block = SimpleNamespace(header=SimpleNamespace(height=vectors["height"]), hash=bytes.fromhex(vectors["hash"]))
    try:
        policy = v.read_witness_policy(example.get("text", vectors["policy"]).encode())
        if "text" in example:
            return list(policy.names.values())
        witnessed = v.check_cosignatures(bytes.fromhex(example["bytes"]), policy, bytes.fromhex(vectors["network"]))
        v.expect_witnessed(witnessed, block)
        return list(witnessed.signers)
    except v.Wrong:
        return None


def main() -> None:
    vectors = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    print(json.dumps([judge(vectors, example) for example in vectors["cosignatures"] + vectors["policies"]]))


if __name__ == "__main__":
    main()
