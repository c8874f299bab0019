"""Prepares the workloads of hosted members: `hosted_members.py FOLDER NETWORK_ID MEMBERS PUTS`.

Writes `members.json`, `gateway.toml` and `puts` into FOLDER. The token of the member `m7` is `token-7`. `puts` has one
signed put after the other, from each member in turn, and each after its length in four bytes.
"""

import hashlib
import json
import secrets
import sys
import time
from pathlib import Path

import quipu

LIFETIME_SECONDS = 240


def main(folder: Path, network: str, members: int, puts: int) -> None:
    keys = [quipu.generate_key() for _ in range(members)]
    listed = [{"name": f"m{number}", "key": quipu.public_key(key)} for number, key in enumerate(keys)]
    (folder / "members.json").write_text(json.dumps(listed))
    with (folder / "gateway.toml").open("w") as callers:
        for number in range(members):
            digest = hashlib.sha256(f"token-{number}".encode()).hexdigest()
            callers.write(f'[[tokens]]\nname = "m{number}"\nsha256 = "{digest}"\nkey = "host.key"\naccess = "write"\n')
            callers.write(f'member = "m{number}"\nown = ["default"]\nnamespaces = ["recalls"]\n')
    with (folder / "puts").open("wb") as file:
        for count in range(puts):
            number = count % members
            put = quipu.put(f"m{number}/{secrets.token_hex(16)}", secrets.token_urlsafe(150))
            signed = quipu.sign(network, keys[number], [put], expires_at=int(time.time() + LIFETIME_SECONDS) * 1000)
            file.write(len(signed).to_bytes(4) + signed)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
