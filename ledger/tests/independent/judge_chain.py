"""Judges chains by `tools/verifiers/verify.py`. Each line of input is a chain: its blocks as they travel, in hex and
separated by spaces, from block 0 on. The line that answers it has the height of the first false block and the reason, or
is empty if all blocks are right."""

import functools
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tools/verifiers"))

import verify as v

# The chains of one test begin with the same blocks, and the BLAKE3 in this folder is slow.
v.blake3 = functools.cache(v.blake3)


def judge(zero, *blocks):
    chain = v.Chain(v.read_block(zero))
    for height, block in enumerate(blocks, 1):
        try:
            chain.take(v.read_block(block))
        except v.Wrong as fault:
            return f"{height} {fault!r}"
    return ""


def main():
    for line in sys.stdin:
        print(judge(*map(bytes.fromhex, line.split())), flush=True)


if __name__ == "__main__":
    main()
