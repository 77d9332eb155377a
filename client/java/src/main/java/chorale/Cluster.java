package chorale;

import java.net.ConnectException;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;

/** What all calls of a client share: the nodes, the credentials and the connections. It is safe for concurrent use. */
final class Cluster {
    /** Stands for no limit. It is short enough for arithmetic in nanoseconds. */
    static final Duration FOREVER = Duration.ofDays(50 * 365);

    final DialOptions options;
    final Nodes nodes;
    final Tokens tokens;
    final Connections connections;
    final Scope scope = new Scope();

    /** The ID of the first cluster that has answered, or null. A restore changes a cluster's ID. */
    final AtomicReference<String> id = new AtomicReference<>();
    /** Whether any address has ever answered. */
    volatile boolean reached;
    /** Whether {@link Client#close} has begun. It refuses publishes for a while before it closes the scope. */
    volatile boolean closing;

    Cluster(DialOptions options) {
        this.options = options;
        nodes = new Nodes(List.copyOf(options.nodes()), this::isReady);
        tokens = new Tokens(options.token);
        connections = new Connections(options);
        scope.onClose(connections::close);
    }

    /** Sends a request until a node gives a final answer, which can be a refusal. */
    Response call(Request request, Scope within) {
        return new Call(this, request, within).run();
    }

    /** Returns the one line of a successful response, or throws the refusal. */
    Json ask(Request request) {
        return call(request, scope).result();
    }

    private boolean isReady(URI node) {
        Response status = new Call(this, new Request("GET", "status").with("members_only", true), scope).tryOnce(node);
        if (status == null) {
            return false;
        }

        boolean hidden = status.status == 403; // a user token learns only that the node answers
        return hidden || (status.status == 200 && status.result().text("not_ready").isEmpty());
    }

    /** Reports that a node has failed. */
    void leave(URI node, Exception why) {
        nodes.failed(node);
        report(Wait.Reason.OUTAGE, describe(node, why) + "; trying the next node");
    }

    /** Handles the error event of a stream. Returns if the caller should connect again, and throws otherwise. */
    void streamFailed(Response stream, Json event) {
        ChoraleException error = ChoraleException.from(stream.status, event);
        if (error instanceof UnavailableException) {
            leave(stream.node, error);
        } else if (error instanceof QuotaException) {
            report(Wait.Reason.QUOTA, error.getMessage());
        } else if (!(error instanceof DeniedException)) { // the next request renews the credentials, or is refused
            throw error;
        }
    }

    void report(Wait.Reason reason, String detail) {
        try {
            options.onWait.accept(new Wait(reason, detail));
        } catch (RuntimeException e) {
            warn("the function of onWait has failed", e);
        }
    }

    static String describe(URI node, Exception why) {
        String fallback = why instanceof ConnectException ? "can't connect" : why.toString();
        String text = Objects.requireNonNullElse(why.getMessage(), fallback);

        // The JDK quotes an answer that isn't HTTP, such as the binary one from a gRPC port.
        return "node " + node.getAuthority() + ": " + text.replaceAll("\\p{Cntrl}", "?");
    }

    static void warn(String text, Throwable cause) {
        System.getLogger("chorale").log(System.Logger.Level.WARNING, text, cause);
    }

    /** Returns a deadline that {@link System#nanoTime} doesn't reach. */
    static long never() {
        return System.nanoTime() + FOREVER.toNanos();
    }

    static Duration min(Duration a, Duration b) {
        return a.compareTo(b) < 0 ? a : b;
    }
}
