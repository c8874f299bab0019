import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import gateway.ApiClient;
import gateway.ApiException;
import gateway.api.StateApi;
import gateway.api.WritesApi;
import gateway.model.PaymentRequest;
import gateway.model.PutRequest;
import gateway.model.Refusal;
import gateway.model.Text;
import java.nio.file.Files;
import java.nio.file.Path;

/**
 * Writes and reads through the Java clients that openapi-generator has made for a gateway and a node, and decodes the
 * answers that use_client.py has recorded. Its arguments are their URLs, and QUIPU_TOKEN has the gateway's token.
 */
final class UseClient {
    private static final String KEY = "java a//../b+\u00e9";

    public static void main(String[] arguments) throws Exception {
        useNode(arguments[1], useGateway(arguments[0]));
        decodeAnswers();
    }

    private static void check(boolean holds, Object details) {
        if (!holds) {
            throw new AssertionError(details);
        }
    }

    private static String useGateway(String url) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(url);
        String bearer = "Bearer " + System.getenv("QUIPU_TOKEN");
        client.setRequestInterceptor(request -> request.header("Authorization", bearer));
        var writes = new WritesApi(client);

        var put = WritesApi.APIPutValueRequest.newBuilder().namespace("local").key("-").exactKey(KEY)
                .putRequest(new PutRequest().value(new Text("hello"))).idempotencyKey("java").build();
        String id = writes.putValue(put).getId();
        check(writes.putValue(put).getId().equals(id), "a repeat is a new transaction");
        var get = StateApi.APIGetStateRequest.newBuilder().namespace("local").key("-").exactKey(KEY).build();
        var found = new StateApi(client).getState(get);
        check(found.getKey().getString().equals(KEY) && found.getValue().getString().equals("hello"), found);

        var payment = new PaymentRequest().namespace("cash").asset("EUR").from("client/a").to("client/b").amount("999");
        try {
            throw new AssertionError(writes.pay(WritesApi.APIPayRequest.newBuilder().paymentRequest(payment).build()));
        } catch (ApiException error) {
            var refusal = client.getObjectMapper().readValue(error.getResponseBody(), Refusal.class);
            check(refusal.getCode().equals("insufficient_funds"), refusal);
        }
        return id;
    }

    private static void useNode(String url, String id) throws Exception {
        var client = new node.ApiClient();
        client.updateBaseUri(url);
        var get = node.api.StateApi.APIGetHistoryRequest.newBuilder().namespace("local").key("-").exactKey(KEY).build();
        var history = new node.api.StateApi(client).getHistory(get);
        check(history.getEntries().size() == 1 && history.getEntries().get(0).getId().equals(id), history);
    }

    private static void decodeAnswers() throws Exception {
        var mapper = ApiClient.createDefaultObjectMapper().enable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES);
        for (String line : Files.readAllLines(Path.of("answers.jsonl"))) {
            JsonNode answer = mapper.readTree(line);
            mapper.treeToValue(answer.get("body"), Class.forName("gateway.model." + answer.get("model").asText()));
        }
    }
}
