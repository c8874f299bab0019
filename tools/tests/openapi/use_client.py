"""Uses every operation of a gateway through the client that openapi-generator has made from its description.

Arguments: the description's file, and the gateway's URL. QUIPU_TOKEN has the token, and `openapi_client` must be on the
module path. tools/tests/it/gateway/openapi.rs creates the namespaces, and verifies the files that this script writes.
The Go and Java clients read the answers that it records in answers.jsonl.
"""

import json
import os
import sys
from pathlib import Path

import openapi_client as generated

TIMEOUT_SECONDS = 120
BYTES = bytes(range(256))


def without_nulls(value):
    if isinstance(value, dict):
        return {name: without_nulls(item) for name, item in value.items() if item is not None}
    return [without_nulls(item) for item in value] if isinstance(value, list) else value


class Client(generated.ApiClient):
    """Records the operations that are used, and checks that a model has all that the gateway sent."""

    used = set()

    def param_serialize(self, method, resource_path, **others):
        self.used.add((method.lower(), resource_path))
        return super().param_serialize(method, resource_path, **others)

    def call_api(self, *request, _request_timeout):
        return super().call_api(*request, _request_timeout=TIMEOUT_SECONDS)

    def response_deserialize(self, response_data, response_types_map):
        response = super().response_deserialize(response_data, response_types_map)
        if hasattr(response.data, "to_dict"):
            model, sent = self.sanitize_for_serialization(response.data), json.loads(response.raw_data)
            assert without_nulls(model) == without_nulls(sent), (model, sent)
            with Path("answers.jsonl").open("a") as answers:
                print(json.dumps({"model": type(response.data).__name__, "body": sent}), file=answers)
        return response


def apply(namespace, *operations):
    request = generated.ApplyRequest.from_dict({"namespace": namespace, "operations": list(operations)})
    return writes.apply(request, wait="certified")


def refusal(call):
    try:
        call()
    except generated.ApiException as error:
        return error.data.code
    raise AssertionError("the request was not refused")


def use_state():
    state = generated.StateApi(client)
    put = generated.PutRequest(value=generated.Text("hello"))
    written = writes.put_value("local", "a/b é", put, idempotency_key="first", wait="certified")
    assert state.get_state("local", "a/b é").value.actual_instance == "hello"
    assert state.get_history("local", "a/b é").entries[0].id == written.id
    Path("proof").write_bytes(state.get_proof("local", "a/b é"))
    writes.put_value("local", "bytes", generated.PutRequest.from_dict({"value": {"hex": BYTES.hex()}}))
    assert state.list_state("local", prefix="bytes").entries[0].value.actual_instance.hex == BYTES.hex()
    raw = state.get_state_without_preload_content("local", "bytes", _headers={"Accept": "application/octet-stream"})
    assert raw.read() == BYTES
    assert refusal(lambda: state.get_state("local", "missing")) == "not_found"
    apply("deeds", {"op": "put", "key": "plot", "value": "1"})
    assert state.get_owner("deeds", "plot").owner
    rules = generated.RulesApi(client)
    assert rules.get_rules("deals").rules
    assert not rules.get_rules_of_namespace_try().rules
    # Only a hosted member may use this route.
    assert refusal(lambda: rules.try_rules(generated.TrialRequest())) == "forbidden"
    return written


def use_chain(written):
    transactions, blocks = generated.TransactionsApi(client), generated.BlocksApi(client)
    conditions = {"value": "hello"}, {"present": True}, {"version": f"{written.height}.{written.position}"}
    operations = [{"op": "require", "key": "a/b é", **condition} for condition in conditions]
    operations += [{"op": "require", "key": "missing", "absent": True}, {"op": "delete", "key": "bytes"}]
    assert len(transactions.get_transaction(apply("local", *operations).id).operations) == len(operations)
    assert generated.StateApi(client).get_history("local", "bytes").entries
    assert transactions.get_transaction(written.id).operations[0].actual_instance.kind == "put"
    assert written.id in transactions.find_transactions(written.id[:16]).to_json()
    Path("receipt").write_bytes(transactions.get_receipt(written.id))
    assert b"client" in transactions.get_sender_proof(written.id)
    assert refusal(lambda: transactions.submit_transaction(generated.Submission(transaction=""))) == "forbidden"
    assert written.id in [item.id for item in blocks.get_block(written.height).transactions]
    assert blocks.list_blocks().blocks
    assert written.id in [item.id for item in transactions.list_transactions(namespace="local").transactions]
    assert generated.NetworkApi(client).get_governance_history().entries[0].approved_by
    events = generated.EventsApi(client).follow_events_without_preload_content(var_from="1", namespace="local")
    assert events.status == 200 and any(written.id.encode() in chunk for chunk in events.stream())
    events.close()


def use_assets():
    assets, payer, payee = generated.AssetsApi(client), "client/a", "client/b"
    operations = [
        {"op": "define", "decimals": 2},
        {"op": "open", "account": payer},
        {"op": "open", "account": payee},
        {"op": "issue", "amount": "100", "to": payer},
        {"op": "hold", "amount": "1", "from": payer, "to": payee, "deadline": "1h"},
        {"op": "allow", "amount": "5", "account": payer, "spender": "client", "deadline": "1h"},
    ]
    apply("cash", *({"asset": "EUR", **operation} for operation in operations))
    payment = {"namespace": "cash", "asset": "EUR", "from": payer, "to": payee}
    paid = writes.pay(generated.PaymentRequest.from_dict({**payment, "id": "invoice", "amount": "12.50"}))
    too_much = generated.PaymentRequest.from_dict({**payment, "amount": "999"})
    assert refusal(lambda: writes.pay(too_much)) == "insufficient_funds"
    assert generated.TransactionsApi(client).get_transaction(paid.id).status == "applied"
    assert "cash" in assets.find_assets("EUR").to_json()
    assert assets.list_assets("cash").assets[0].asset == "EUR"
    assert assets.get_asset("cash", "EUR").issued == "100.00"
    assert assets.list_accounts("cash", "EUR").accounts
    assert assets.get_account("cash", "EUR", payee).available == "12.50"
    assert "12.50" in assets.get_statement("cash", "EUR", payee).to_json()
    assert assets.list_holds("cash", "EUR").holds
    assert assets.list_allowances("cash", "EUR", account=payer).allowances[0].left == "5.00"
    assert assets.get_instruction("cash", "client", "invoice").amount == "12.50"


def use_shards():
    shards, intents = generated.ShardsApi(client), generated.IntentsApi(client)
    # So many keys are on both shards, which takes an intent.
    written = apply("default", *({"op": "put", "key": str(number), "value": "v"} for number in range(40)))
    assert intents.get_intent(written.intent).id == written.intent
    intents.list_intents()
    assert intents.list_links().links
    assert len(shards.get_shards("default").shards) == 2
    assert shards.list_shard_keys("default").entries
    assert generated.StateApi(client).get_state("default", "0").shard


def use_private_values():
    private = generated.PrivateApi(client)
    written = private.put_private_value("deals", "price", generated.PrivatePutRequest(value=generated.Text("212")))
    found = private.get_private_value("deals", "price")
    assert (found.value.actual_instance, found.hash) == ("212", written.hash)
    assert private.erase_private_value("deals", "price").deleted == "1"
    assert refusal(lambda: private.get_private_value("deals", "price")) == "erased"


def use_network():
    network, health = generated.NetworkApi(client), generated.HealthApi(client)
    assert network.get_network().members
    assert network.list_nodes().nodes
    assert network.get_status().role
    assert "cash" in network.get_governance().to_json()
    assert health.live() and health.ready()


description, url = sys.argv[1:]
client = Client(generated.Configuration(host=url, access_token=os.environ["QUIPU_TOKEN"]))
writes = generated.WritesApi(client)
use_chain(use_state())
use_assets()
use_shards()
use_private_values()
use_network()
paths = json.loads(Path(description).read_bytes())["paths"]
unused = {(method, path) for path, item in paths.items() for method in item} - client.used
assert not unused, f"this script must also use {sorted(unused)}"
