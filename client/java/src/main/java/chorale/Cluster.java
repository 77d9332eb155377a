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
    /** A shorter wait, such as an election, is not worth a warning. */
    private static final Duration LONG_WAIT = Duration.ofSeconds(3);

    final DialOptions options;
    final Nodes nodes;
    final Silence silence;
    final Tokens tokens;
    final Connections connections;
    final Scope scope = new Scope("the client is closed: dial again");
    final RareLog searchLog = new RareLog();
    private final RareLog waitLog = new RareLog();

    /** The ID of the first cluster that has answered, or null. A restore changes a cluster's ID. */
    final AtomicReference<String> id = new AtomicReference<>();
    /** Whether any address has ever answered. */
    volatile boolean reached;
    /** Whether {@link Client#close} has begun. It refuses publishes for a while before it closes the scope. */
    volatile boolean closing;

    Cluster(DialOptions options) {
        this.options = options;
        nodes = new Nodes(List.copyOf(options.nodes()), this::isReady);
        silence = new Silence(options.stallTimeout, nodes, scope, this::ping);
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

    private Response status(URI node) {
        var request = new Request("GET", "status").with("members_only", true);
        request.probe = true;
        return new Call(this, request, scope).tryOnce(node);
    }

    private void ping(URI node) {
        Response status = status(node);
        if (status != null && status.status == 200 && !status.result().text("not_ready").isEmpty()) {
            nodes.failed(node); // a caller with a short deadline may never see a refusal
        }
    }

    private boolean isReady(URI node) {
        Response status = status(node);
        if (status == null) {
            return false;
        }

        boolean hidden = status.status == 403; // a user token learns only that the node answers
        return hidden || (status.status == 200 && status.result().text("not_ready").isEmpty());
    }

    /** Reports that a node has failed. The caller has been waiting since a value of {@link System#nanoTime}. */
    void leave(URI node, Exception why, long since) {
        markFailed(node);
        reportOutage(node, why, since);
    }

    void markFailed(URI node) {
        nodes.failed(node);
        silence.of(node).settle();
    }

    void reportOutage(URI node, Exception why, long since) {
        report(new UnavailableException(describe(node, why)).causedBy(why), since);
    }

    /** Handles the error event of a stream. Returns if the caller should connect again, and throws otherwise. */
    void streamFailed(Response stream, Json event, long since) {
        ChoraleException error = ChoraleException.from(stream.status, event);
        if (error instanceof UnavailableException) {
            leave(stream.node, error, since);
        } else if (error instanceof QuotaException) {
            report(error, since);
        } else if (!(error instanceof DeniedException)) { // the next request renews the credentials, or is refused
            throw error;
        }
    }

    /** Passes a wait to the program, or logs it if it is long. */
    void report(ChoraleException error, long since) {
        var reason = error instanceof QuotaException ? Wait.Reason.QUOTA : Wait.Reason.OUTAGE;
        var wait = new Wait(reason, error, Duration.ofNanos(System.nanoTime() - since));

        if (options.onWait != null) {
            try {
                options.onWait.accept(wait);
            } catch (RuntimeException e) {
                warn("the function of onWait has failed", e);
            }
        } else if (wait.duration().compareTo(LONG_WAIT) >= 0) {
            waitLog.warn(wait.toString());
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
