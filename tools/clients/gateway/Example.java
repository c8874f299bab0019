import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import java.util.function.BiConsumer;

/** Writes, pays and watches through a Quipu gateway, with JDK 17 or later and no library. See docs/gateway.md. */
public final class Example {
    private static final String USAGE = """
        usage: java Example.java put NAMESPACE KEY VALUE
               java Example.java pay NAMESPACE ID AMOUNT ASSET FROM TO
               java Example.java watch NAMESPACE [LAST-EVENT-ID]
        Set QUIPU_GATEWAY to the gateway's URL, and QUIPU_TOKEN to your token.""";
    private static final int MAX_SENDS = 30;
    private static final Duration PAUSE = Duration.ofSeconds(1);
    /** Longer than the gateway waits for the ledger, and than the interval between a stream's keep-alives. */
    private static final Duration TIMEOUT = Duration.ofSeconds(45);

    private final HttpClient client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final String gateway;
    private final String authorization;

    /**
     * An error that a retry would not change. The message has the status and the problem's JSON. After a lost answer, a
     * 401 or 403 does not show that the write has failed: restore your access, and repeat it with the same key.
     */
    static final class RefusedException extends Exception {
        private static final long serialVersionUID = 1;

        RefusedException(int status, String problem) {
            super("refused with " + status + ": " + problem);
        }
    }

    Example(String gateway, String token) {
        this.gateway = gateway;
        this.authorization = "Bearer " + token;
    }

    /** Sets a key, and returns the outcome as JSON. */
    String put(String namespace, String key, String value) throws IOException, InterruptedException, RefusedException {
        // The key is in the query, because a proxy may merge the slashes of a path.
        String path = "/v1/state/" + escape(namespace) + "/-?exact_key=" + escape(key);
        return write("PUT", path, "{\"value\":" + quote(value) + "}");
    }

    /**
     * Pays at most once for an id, however often it is called. Take the id from your own records, so that it is the
     * same after a crash, a refusal or an unknown outcome.
     */
    String pay(String namespace, String id, String amount, String asset, String from, String to)
            throws IOException, InterruptedException, RefusedException {
        String body = "{\"namespace\":%s,\"id\":%s,\"amount\":%s,\"asset\":%s,\"from\":%s,\"to\":%s}"
            .formatted(quote(namespace), quote(id), quote(amount), quote(asset), quote(from), quote(to));
        return write("POST", "/v1/payments", body);
    }

    /**
     * Makes one attempt: sends the same request with the same key until its outcome is known. An IOException means that
     * it is not. Each attempt has a new key, because the gateway replays a refusal for the old one.
     */
    private String write(String method, String path, String body)
            throws IOException, InterruptedException, RefusedException {
        String idempotencyKey = UUID.randomUUID().toString();
        HttpRequest request = HttpRequest.newBuilder(URI.create(gateway + path))
            .method(method, HttpRequest.BodyPublishers.ofString(body))
            .header("Authorization", authorization)
            .header("Content-Type", "application/json")
            .header("Idempotency-Key", idempotencyKey)
            .timeout(TIMEOUT)
            .build();
        for (int sent = 0; sent < MAX_SENDS; sent++) {
            try {
                HttpResponse<String> response = client.send(request, HttpResponse.BodyHandlers.ofString());
                check(response.statusCode(), response.body());
                return response.body();
            } catch (IOException error) {
                pause(error);
            }
        }
        throw new IOException("outcome unknown: repeat the request with the idempotency key " + idempotencyKey);
    }

    /** Passes the id and the JSON of each applied transaction after the event lastId to the handler, for ever. */
    void watch(String namespace, String lastId, BiConsumer<String, String> handler)
            throws InterruptedException, RefusedException {
        String path = "/v1/events?only=transactions&status=applied&namespace=" + escape(namespace);
        String position = lastId;
        while (true) {
            try (BufferedReader lines = subscribe(path, position)) {
                String id = position;
                String data = "";
                for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                    if (line.startsWith("id: ")) {
                        id = line.substring("id: ".length());
                    } else if (line.startsWith("data: ")) {
                        data = line.substring("data: ".length());
                    } else if (line.isEmpty()) {
                        // Only a complete event moves the position. A keep-alive has no data.
                        if (!data.isEmpty()) {
                            handler.accept(id, data);
                        }
                        position = id;
                        data = "";
                    }
                }
                throw new IOException("the stream has ended");
            } catch (IOException error) {
                pause(error);
            }
        }
    }

    /** Opens a stream with HttpURLConnection, because HttpClient has no timeout for a body that falls silent. */
    private BufferedReader subscribe(String path, String lastId) throws IOException, RefusedException {
        var connection = (HttpURLConnection) URI.create(gateway + path).toURL().openConnection();
        connection.setRequestProperty("Authorization", authorization);
        connection.setRequestProperty("Accept", "text/event-stream");
        connection.setRequestProperty("Last-Event-ID", lastId);
        connection.setConnectTimeout((int) TIMEOUT.toMillis());
        connection.setReadTimeout((int) TIMEOUT.toMillis());
        int status = connection.getResponseCode();
        try (var problem = connection.getErrorStream()) {
            check(status, problem == null ? "" : new String(problem.readAllBytes(), UTF_8));
        }
        return new BufferedReader(new InputStreamReader(connection.getInputStream(), UTF_8));
    }

    /** Throws an IOException if the request should be repeated, and a RefusedException for any other error. */
    private static void check(int status, String body) throws IOException, RefusedException {
        if (status == 408 || status == 409 || status == 429 || status >= 500) {
            throw new IOException(status + " " + body);
        }
        if (status != 200) {
            throw new RefusedException(status, body);
        }
    }

    private static void pause(IOException error) throws InterruptedException {
        System.err.println("retrying: " + error);
        Thread.sleep(PAUSE.toMillis());
    }

    private static String escape(String text) {
        return URLEncoder.encode(text, UTF_8).replace("+", "%20");
    }

    /** Returns text as a JSON string. An application would use its JSON library. */
    private static String quote(String text) {
        var json = new StringBuilder("\"");
        for (char character : text.replace("\\", "\\\\").replace("\"", "\\\"").toCharArray()) {
            json.append(character < ' ' ? "\\u%04x".formatted((int) character) : character);
        }
        return json.append('"').toString();
    }

    /** Runs one command. */
    public static void main(String[] args) throws InterruptedException {
        Map<String, String> env = System.getenv();
        boolean isConfigured = env.containsKey("QUIPU_GATEWAY") && env.containsKey("QUIPU_TOKEN");
        String command = isConfigured && args.length > 0 ? args[0] : "";
        var example = new Example(env.get("QUIPU_GATEWAY"), env.get("QUIPU_TOKEN"));
        try {
            if (command.equals("put") && args.length == 4) {
                System.out.println(example.put(args[1], args[2], args[3]));
            } else if (command.equals("pay") && args.length == 7) {
                System.out.println(example.pay(args[1], args[2], args[3], args[4], args[5], args[6]));
            } else if (command.equals("watch") && (args.length == 2 || args.length == 3)) {
                String lastId = args.length == 3 ? args[2] : "0";
                example.watch(args[1], lastId, (id, data) -> System.out.println(id + " " + data));
            } else {
                System.err.println(USAGE);
                System.exit(2);
            }
        } catch (IOException | RefusedException error) {
            System.err.println(error.getMessage());
            System.exit(1);
        }
    }
}
