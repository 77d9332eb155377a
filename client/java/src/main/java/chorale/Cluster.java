package chorale;

import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;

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
    final StateWatch watch;
    final Scope scope = new Scope("the client is closed: dial again");
    final RareLog searchLog = new RareLog();
    private final RareLog waitLog = new RareLog();

    // See ClientStats.
    final AtomicLong published = new AtomicLong();
    final AtomicLong received = new AtomicLong();
    final AtomicLong retries = new AtomicLong();

    private record Reported(ChoraleException error, long at) {}

    /** Why any call has last had to wait, or null. It explains a timeout. */
    private volatile Reported lastWait;

    /** The ID of the first cluster that has answered, or null. A restore changes a cluster's ID. */
    final AtomicReference<String> id = new AtomicReference<>();
    /** Whether any address has ever answered. */
    volatile boolean reached;
    /** Whether {@link Client#close} has begun. It refuses publishes for a while before it closes the scope. */
    volatile boolean closing;

    Cluster(DialOptions options) {
        this.options = options;
        List<URI> given = options.nodes();
        nodes = new Nodes(given, this::isReady);
        silence = new Silence(options.stallTimeout, nodes, scope, this::ping);
        tokens = new Tokens(options.token, options.tokenIsFixed);
        connections = new Connections(options, given, scope);
        scope.onClose(connections::clear);
        watch = new StateWatch(this, options.onState);
    }

    /** Sends a request until a node gives a final answer, which can be a refusal. */
    Response call(Request request, Scope within) {
        return new Call(this, request, within).run();
    }

    /**
     * Runs calls in a scope that ends after the timeout, which can be null. After a success, the scope stays open only
     * if it belongs to the result.
     */
    <T> T within(Duration timeout, Function<Scope, T> calls) {
        if (timeout == null) {
            return calls.apply(scope);
        }

        long began = System.nanoTime();
        Scope limited = scope.child();
        var decided = new AtomicBoolean(); // by the alarm or by the result, whichever is first
        Future<?> alarm = Alarms.at(began + timeout.toNanos(), () -> {
            if (!decided.getAndSet(true)) {
                limited.close();
            }
        });

        boolean kept = false;
        try {
            T result = calls.apply(limited);
            if (result instanceof ResumingSubscription subscription) {
                if (decided.getAndSet(true)) {
                    throw new ClosedException("it has opened too late");
                }
                subscription.onClose(limited::close);
                kept = true;
            }
            return result;
        } catch (ClosedException e) {
            scope.checkOpen();
            throw new UnavailableException(describeTimeout(timeout, began));
        } finally {
            alarm.cancel(false);
            if (!kept) {
                limited.close();
            }
        }
    }

    /** Takes when the call began, as a value of {@link System#nanoTime}. */
    String describeTimeout(Duration timeout, long began) {
        Reported last = lastWait;
        String usual = reached ? "it was waiting for an answer, or for earlier calls" : "no node has answered yet";
        String why = last != null && last.at() - began >= 0 ? last.error().getMessage() : usual;
        return "the call has timed out after " + timeout.toMillis() + " ms: " + why;
    }

    private Response status(URI node, Duration timeout) {
        return probe(new Request("GET", "status").with("members_only", true), node, timeout);
    }

    /** Asks one node once. Returns null if it gives no answer in time. */
    Response probe(Request request, URI node, Duration timeout) {
        request.probe = true;
        request.giveUpAfter = () -> timeout;
        return new Call(this, request, scope).tryOnce(node);
    }

    private void ping(URI node) {
        Response status = status(node, silence.dead);
        if (status != null && status.status == 200 && !status.result().text("not_ready").isEmpty()) {
            nodes.failed(node); // a caller with a short deadline may never see a refusal
        }
    }

    private boolean isReady(URI node) {
        return isReady(node, silence.dead);
    }

    boolean isReady(URI node, Duration timeout) {
        Response status = status(node, timeout);
        if (status == null) {
            return false;
        }

        // A proxy can hide the status, and a user token can't see it. Other refusals apply to each call.
        boolean hidden = status.status == 403 && List.of("DENIED", "").contains(status.json.text("code"));
        return hidden || (status.status == 200 && status.result().text("not_ready").isEmpty());
    }

    /** Reports that a node has failed. The caller has been waiting since a value of {@link System#nanoTime}. */
    void leave(URI node, Exception why, long since) {
        noteFailure(node, why);
        markFailed(node);
        reportOutage(node, why, since);
    }

    /** Counts a failed attempt. If a connection has failed, the idle ones to its node can't be trusted either. */
    void noteFailure(URI node, Exception why) {
        retries.incrementAndGet();
        if (why instanceof IOException) {
            connections.drop(node);
        }
    }

    void markFailed(URI node) {
        watch.served = false;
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
        lastWait = new Reported(error, System.nanoTime());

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
        String text = Objects.requireNonNullElse(why.getMessage(), why.toString());

        // HttpCore quotes an answer that isn't HTTP, such as the binary one from a gRPC port.
        String verb = why instanceof DeniedException ? " refuses the token: " : ": ";
        return "node " + node.getAuthority() + verb + text.replaceAll("\\p{Cntrl}", "?");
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
