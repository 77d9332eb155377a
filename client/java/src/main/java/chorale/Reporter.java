package chorale;

import java.net.URI;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/**
 * Tells the node of one stream how far the program has handled it, so that operators see the real lag. The node itself
 * knows only what it has sent. An idle stream needs no reports and no thread. It is safe for concurrent use.
 */
final class Reporter {
    private static final long MIN_INTERVAL_MILLIS = 100;

    private final Cluster cluster;
    private final URI node;
    private final Scope scope; // ends with the stream
    private final String id; // empty if the node wants no reports

    // Guarded by this.
    private Duration interval;
    private long reported;

    // The program writes handled and then reads scheduled. A report clears scheduled and then reads handled. So one of
    // them always sees that another report is needed, and the program needs no lock while one is scheduled.
    private volatile long handled;
    private volatile boolean scheduled;

    Reporter(Cluster cluster, Response stream) {
        this.cluster = cluster;
        node = stream.node;
        scope = stream.scope;

        Json opened = stream.result();
        id = opened.text("subscription_id");
        interval = opened.seconds("report_every_seconds");
        reported = opened.number("after_seq");
    }

    /** Notes that the program has handled the messages up to a seq. It doesn't wait for the report. */
    void handled(long seq) {
        handled = seq;
        if (!scheduled && !id.isEmpty()) {
            scheduleIfBehind();
        }
    }

    private synchronized void scheduleIfBehind() {
        if (scheduled || handled <= reported || scope.isClosed()) {
            return;
        }

        scheduled = true;
        long millis = Math.max(interval.toMillis(), MIN_INTERVAL_MILLIS);
        Executor whileOpen = task -> {
            if (!scope.isClosed()) {
                Scope.daemon("report", task).start();
            }
        };
        CompletableFuture.delayedExecutor(millis, TimeUnit.MILLISECONDS, whileOpen).execute(this::report);
    }

    /** Makes one attempt. A failure does no harm, because the next report repeats it. */
    private void report() {
        long seq = handled;
        var request = new Request("POST", "handled/" + Request.escape(id)).with("seq", seq);
        Response response = new Call(cluster, request, scope).tryOnce(node);

        synchronized (this) {
            if (response != null && response.status == 200) {
                reported = seq;
                interval = response.result().seconds("report_every_seconds");
            }
            scheduled = false;
            scheduleIfBehind();
        }
    }
}
