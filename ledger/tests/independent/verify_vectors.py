"""Reads vectors.json with the rules of `tools/verifiers/verify.py`, which was written from FORMAT.md alone: judges and
executes its chain, rebuilds every derived record of the store by section 10, and compares all that the file shows.

    python3 ledger/tests/independent/verify_vectors.py [vectors.json]

Exit code 0 where all agree. Needs the package `cryptography`; BLAKE3 is the one beside this file."""

import functools
import io
import json
import struct
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[2] / "tools/verifiers"))

import verify as v
from verify import H, decode, encode

STORED_HEADER = v.structure(hash=v.hash32, signature=v.option(v.signature64), header=v.blob)
STORED_RESULTS = v.structure(executed=v.Executed, outcomes=v.listing(v.Outcome))
STORED_VALUE = v.structure(version=v.Version, value=v.blob)
STORED_PLACE = v.structure(index=v.u64, link=v.Link)
STORED_CHANGE = v.structure(deleted=v.boolean, operation=v.u32)


def same(found, expected, what):
    if found != expected:
        shown = [value.hex() if isinstance(value, bytes) else value for value in (found, expected)]
        raise SystemExit(f"{what}: {shown[0]} is not {shown[1]}")


def unhex(vector, *names):
    return [bytes.fromhex(vector[name]) for name in names]


def check_hashes(vectors):
    for vector in vectors["hashes"]["contexts"]:
        context = vector["context"].removeprefix("quipu v1 ")
        for name, data in (("empty", b""), ("quipu", b"quipu")):
            same(H(context, data).hex(), vector[name], context)
    for vector in vectors["hashes"]["merkle"]:
        frontier, leaves = v.NO_BLOCKS, [bytes.fromhex(leaf) for leaf in vector["leaves"]]
        for leaf in leaves:
            frontier = v.grown(frontier, leaf)
        same(v.merkle_root(leaves).hex(), vector["root"], "Merkle root")
        same(v.chain_root(frontier).hex(), vector["chain_root"], "chain root")
        same(encode(v.Frontier, frontier).hex(), vector["frontier"], "frontier")
    for vector in vectors["keys"]:
        public, message, signature = unhex(vector, "public", "message", "signature")
        for check in (v.verify, v.verify_slowly):
            same(check(public, message, signature), True, vector["name"])
            same(check(public, message[::-1], signature), False, vector["name"])


class Recorder:
    """The chain of the vectors, and what a store keeps of it beyond the state."""

    def __init__(self, zero):
        self.chain = v.Chain(v.read_block(zero))
        self.results = {be64(0): self.stored_results([])}
        self.history, self.index = {}, {}

    def stored_results(self, outcomes):
        height = self.chain.last.header.height
        return encode(STORED_RESULTS, (self.chain.executed[height], outcomes))

    def take(self, data):
        transactions, outcomes = self.chain.take(v.read_block(data))
        height = self.chain.last.header.height
        self.results[be64(height)] = self.stored_results(outcomes)
        for position, (transaction, outcome) in enumerate(zip(transactions, outcomes)):
            at = (height, position)
            if outcome not in (v.failed("expired"), v.failed("duplicate")):
                self.index[transaction.id] = at
            elif outcome == v.failed("expired"):
                self.index.setdefault(transaction.id, at)
            if outcome == ("applied", None):
                self.remember(transaction.body.operations, at)
        return [encode(v.TransactionResult, (done.id, outcome)) for done, outcome in zip(transactions, outcomes)]

    def remember(self, operations, at):
        """The last operation of a transaction on each key."""
        for number, (name, operation) in enumerate(operations):
            if name != "require":
                key = struct.pack(">H", len(operation.key)) + operation.key
                place = short(operation.namespace) + key + be64(at[0]) + be32(at[1])
                self.history[place] = encode(STORED_CHANGE, (name == "delete", number))

    def records(self):
        state = self.chain.state
        return {
            "results": self.results,
            "state": {
                short(namespace) + key: encode(STORED_VALUE, (version, value))
                for (namespace, key), (value, version) in state.entries.items()
            },
            "history": self.history,
            "transactions": {id: encode(v.Version, at) for id, at in self.index.items()},
            "recent": {be64(expires_at) + id: b"" for id, expires_at in state.recent.items()},
        }

    def meta(self):
        height = self.chain.last.header.height
        return {
            b"format": be32(5),
            b"network": self.chain.last.header.network,
            b"executed": encode(v.Executed, self.chain.executed[height]),
            b"lattice": self.chain.state.accumulator(),
            b"frontier": encode(v.Frontier, self.chain.frontier),
        }


def be64(number):
    return struct.pack(">Q", number)


def be32(number):
    return struct.pack(">I", number)


def short(namespace):
    return bytes([len(namespace)]) + namespace.encode()


def check_chain(vectors):
    blocks, heights = vectors["blocks"], vectors["execution"]["heights"]
    recorder = Recorder(bytes.fromhex(blocks[0]["block"]))
    for height, (vector, expected) in enumerate(zip(blocks, heights, strict=True)):
        results = recorder.take(bytes.fromhex(vector["block"])) if height > 0 else []
        last = recorder.chain.last
        check_block(vector, last)
        _, digest, results_chain, _ = recorder.chain.executed[height]
        same((digest.hex(), results_chain.hex()), (expected["state_digest"], expected["results_chain"]), "executed")
        for result, shown in zip(results, expected["results"], strict=True):
            same((result.hex(), H("result leaf", result).hex()), (shown["result"], shown["leaf"]), "result")
        if last.certificate is not None:
            statement, certificate = unhex(vectors["certificate"], "statement", "certificate")
            same(decode(v.CommitStatement, statement).hash, last.certificate.hash, "commit statement")
            same(H("commit", statement).hex(), vectors["certificate"]["statement_hash"], "commit statement")
            same(encode(v.Certificate, last.certificate), certificate, "certificate")
    state = recorder.chain.state
    elements = [state.element(place, entry).hex() for place, entry in state.entries.items()]
    same(sorted(elements), sorted(vectors["execution"]["elements"]), "elements of the state")
    return recorder


def check_block(vector, block):
    """The parts of a block that the vectors show one by one."""
    travelling = decode(v.TravellingBlock, bytes.fromhex(vector["block"]))
    for name, part in travelling._asdict().items():
        same(part and part.hex(), vector[name], name)
    same(block.hash.hex(), vector["hash"], "hash of a block")
    same([leaf.hex() for leaf in v.item_leaves(block.header.kind, block.items)], vector["leaves"], "leaves")
    for name in ("body_root", "chain_root"):
        same(getattr(block.header, name).hex(), vector[name], name)
    same(H("executed", encode(v.Executed, block.header.executed)).hex(), vector["executed_hash"], "quadruple")
    signed = block.items if block.header.kind == "transactions" else []
    for data, shown in zip(signed, vector["transactions"], strict=True):
        transaction = v.read_transaction(data, block.header.network)
        found = transaction.id, transaction.body.sender, transaction.body.nonce, data[-64:], data
        same(list(found), unhex(shown, "id", "sender", "nonce", "signature", "bytes"), "transaction")
        same(str(transaction.body.expires_at), shown["expires_at"], "expires_at")
        operations = [encode(v.Operation, operation).hex() for operation in transaction.body.operations]
        same(operations, shown["operations"], "operations")


def check_store(vectors, recorder):
    stored = {
        family: {bytes.fromhex(key): bytes.fromhex(value) for key, value in records}
        for family, records in vectors["store"].items()
    }
    for family, records in recorder.records().items():
        same(stored[family], records, f"family {family}")
    for key, value in recorder.meta().items():
        same(stored["meta"][key], value, f"meta/{key.decode()}")
    check_journal(stored, recorder.chain.state.journal)
    check_runs(vectors["journal_runs"], list(stored["journal"].values()))
    for height, vector in enumerate(vectors["blocks"]):
        header, signature, body = decode(v.TravellingBlock, bytes.fromhex(vector["block"]))
        same(stored["bodies"][be64(height)], body, "stored body")
        record = encode(STORED_HEADER, (H("header", header), signature, header))
        same(stored["headers"][be64(height)], record, "stored header")


def check_journal(stored, journal):
    """What a store keeps of the state journal."""
    leaves = [H("journal leaf", entry) for entry in stored["journal"].values()]
    same(functools.reduce(v.grown, leaves, v.NO_BLOCKS), journal.entries, "entries of the state journal")
    places = {key: encode(STORED_PLACE, place) for key, place in journal.held.items()}
    same(stored["places"], places, "family places")
    for number, piece in enumerate(journal.pieces):
        own = leaves[256 * number : 256 * (number + 1)]
        record = piece.to_bytes(32, "little") + (v.merkle_root(own) if len(own) == 256 else v.ZERO)
        same(stored["pieces"][be64(number)], record, "family pieces")


def check_runs(runs: list[list[str]], entries: list[bytes]) -> None:
    """From store format 5 on, a record of `journal` has all entries from its index to that of the next record."""
    starts = [int(key, 16) for key, _ in runs]
    same(set(range(0, len(entries), 64)) - set(starts), set(), "multiples of 64 that start no run")
    for (_, run), start, end in zip(runs, starts, [*starts[1:], len(entries)], strict=True):
        same(bytes.fromhex(run), b"".join(entries[start:end]), f"run {start} of the state journal")


def check_statements(vectors):
    opening = v.read_block(bytes.fromhex(vectors["blocks"][4]["block"]))
    for vector, vote in zip(vectors["votes"], opening.items, strict=True):
        statement, entry = unhex(vector, "statement", "entry")
        decode(v.VoteStatement, statement)
        same(H("vote", statement).hex(), vector["hash"], "vote")
        same(decode(v.SignatureEntry, entry), vote, "vote in the opening block")
    request, joint, final = unhex(vectors["change"], "request", "joint", "final")
    (_, joint), (_, final) = decode(v.MembershipRecord, joint), decode(v.MembershipRecord, final)
    same(encode(v.ChangeRequest, joint.request.request), request, "request in Joint")
    same(v.change_hash(joint.request.request).hex(), vectors["change"]["request_hash"], "request")
    same(final.membership, joint.request.request.membership, "membership in Final")
    for vector in vectors["refused"]:
        try:
            decode(v.Header, bytes.fromhex(vector["header"]))
        except v.Wrong:
            continue
        raise SystemExit(f"{vector['what']} was not refused")


def check_recovery(vector, chain):
    """The block with which this chain could go on if its quorum were lost."""
    chain.take(v.read_block(bytes.fromhex(vector["block"])))
    request = encode(v.RecoveryRequest, chain.last.record.request.request)
    same((request.hex(), H("recovery request", request).hex()), (vector["request"], vector["request_hash"]), "recovery")


def check_proofs(vectors):
    zero = v.read_block(bytes.fromhex(vectors["blocks"][0]["block"]))
    for vector in vectors["receipts"]:
        proven = v.check_receipt(bytes.fromhex(vector["receipt"]), zero)
        found = *proven.place, proven.transaction.id.hex(), proven.certified.header.height
        same(found, tuple(vector[name] for name in ("height", "position", "id", "certified")), "receipt")
    for vector in vectors["state_proofs"]:
        proof, answer, is_part, *_ = v.check_state_proof(bytes.fromhex(vector["proof"]), zero)
        same((proof.height, is_part), (vector["height"], vector["more"]), "state proof")
        entries = [
            {"key": key[1 + key[0] :].hex(), "value": value.hex(), "height": height, "position": position}
            for key, (value, (height, position)) in answer.items()
        ]
        same(entries, vector["entries"], "what a state proof shows")
    for vector in vectors["evidence"]:
        node, lie = v.check_evidence(bytes.fromhex(vector["evidence"]), zero)
        same((node.slot, node.name, lie), (vector["slot"], vector["node"], vector["lie"]), "evidence")
    for vector in vectors["overruled"]:
        _, signed = v.check_overruled(bytes.fromhex(vector["overruled"]), zero)
        same(signed, vector["signed_by"], "what a stopped node has left")


def check_export(vectors):
    """It is true, and not with a bit changed: tried all over it, and in each byte of its last record."""
    zero, data = bytes.fromhex(vectors["blocks"][0]["block"]), bytes.fromhex(vectors["export"])
    chain = v.check_export(io.BytesIO(data), zero)
    same((chain.last.hash.hex(), chain.certificate.height), (vectors["blocks"][-1]["hash"], 5), "export")
    end = len(data) - 35
    for place in [*range(0, end, 400), *range(end, len(data))]:
        changed = bytearray(data)
        changed[place] ^= 1 << place % 8
        try:
            v.check_export(io.BytesIO(changed), zero)
        except v.Wrong:
            continue
        raise SystemExit(f"an export with another byte {place} was not refused")


def main():
    default = HERE.parents[1] / "vectors.json"
    vectors = json.loads(Path(sys.argv[1] if len(sys.argv) > 1 else default).read_text())
    check_hashes(vectors)
    recorder = check_chain(vectors)
    check_store(vectors, recorder)
    check_statements(vectors)
    check_recovery(vectors["recovery"], recorder.chain)
    check_proofs(vectors)
    check_export(vectors)
    print(f"{len(vectors['blocks'])} blocks and all that follows from them agree")


if __name__ == "__main__":
    main()
