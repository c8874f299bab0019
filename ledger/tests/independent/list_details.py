"""Replays an export with `tools/verifiers/verify.py`, and prints the id and the detail of each refused transaction.

    python3 -P ledger/tests/independent/list_details.py chain.export genesis.toml

No header commits to details, so a replay that succeeds does not show that they are right."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tools/verifiers"))

import verify as v  # type: ignore[import-not-found]


def main() -> None:
    _, zero = v.read_genesis(Path(sys.argv[2]).read_bytes())
    chain = v.Chain(v.read_block(zero))
    with open(sys.argv[1], "rb") as file:
        for name, content in v.read_records(file):
            if name == "end":
                break
            if name == "block" and content != zero:
                transactions, _ = chain.take(v.read_block(content))
                for position, detail in chain.state.details.items():
                    print(transactions[position].id.hex(), detail)


if __name__ == "__main__":
    main()
