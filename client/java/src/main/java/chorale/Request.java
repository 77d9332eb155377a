package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URI;
import java.net.URLEncoder;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** A request to the HTTP API. It must be safe to repeat on any node. */
final class Request {
    /** A node stops reading a larger body, and the client would see only a broken connection. */
    static final int MAX_BODY_BYTES = 32 << 20;
    // See "One limit on filters" in client/suite/DESIGN.md.
    private static final int MAX_URL_SELECTION = 40 << 10;
    private static final int MAX_URL_QUERY = 46 << 10;

    final String method;
    final Map<String, Object> headers = new HashMap<>();
    private final StringBuilder target;
    private char separator = '?';
    byte[] body = {};

    /** If set, the call asks for frames and returns after the first one. The caller reads and closes the response. */
    boolean stream;
    /** No caller waits for it, so a missing answer causes no pings. {@link #giveUpAfter} limits its one attempt. */
    boolean probe;
    /** If set, it replaces {@link Nodes#shared}. */
    List<URI> ranking;
    /** A successful response that fails this check counts as broken. */
    Predicate<Json> isAnsweredBy = answer -> true;
    /** If set, it replaces {@link DialOptions#giveUpAfter}. It can change during the call. */
    Supplier<Duration> giveUpAfter;
    /** The call sets this if an attempt may have taken effect without an answer. */
    boolean unanswered;

    /** The path is relative to /v1/. Names go into parameters, because proxies rewrite paths such as a/../b. */
    Request(String method, String path) {
        this.method = method;
        target = new StringBuilder(path);
    }

    /**
     * Returns a GET for a read, or a POST if the URL might get too long. The long parameters don't grow, so a read that
     * opens with a GET also resumes with one.
     */
    static Request read(Map<String, Object> parameters) {
        var get = new Request("GET", "messages").with(parameters);
        String query = get.target.substring("messages?".length());
        int selection = Arrays.stream(query.split("&"))
                .filter(pair -> pair.startsWith("filter=") || pair.startsWith("where=")).mapToInt(String::length).sum();
        if (selection <= MAX_URL_SELECTION && query.length() <= MAX_URL_QUERY) {
            return get;
        }

        var post = new Request("POST", "read");
        post.body = query.getBytes(UTF_8);
        post.headers.put("Content-Type", "application/x-www-form-urlencoded");
        return post;
    }

    /** Sets a body that {@link Body#join} has returned. */
    Request withMessages(byte[] messages) {
        body = messages;
        headers.put("Content-Type", Body.CONTENT_TYPE);
        return this;
    }

    /** Adds a parameter. A list repeats it, and null leaves it out. */
    Request with(String name, Object value) {
        if (value instanceof List<?> values) {
            values.forEach(one -> with(name, one));
        } else if (value != null) {
            String escaped = escape(value.toString()).replace("%2F", "/"); // so that more filters fit into a URL
            target.append(separator).append(name).append('=').append(escaped);
            separator = '&';
        }
        return this;
    }

    Request with(Map<String, Object> parameters) {
        parameters.forEach(this::with);
        return this;
    }

    static String escape(String text) {
        return URLEncoder.encode(Utf8.check(text), UTF_8).replace("+", "%20");
    }

    String target() {
        return target.toString();
    }
}
