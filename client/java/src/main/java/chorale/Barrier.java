package chorale;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;

/** The calls of {@link Subscription#catchUp} on one subscription. It is safe for concurrent use. */
final class Barrier {
    /** The pause while the subscription has no node that can answer. */
    private static final Duration RETRY = Duration.ofMillis(50);

    private final Cluster cluster;
    private final Scope scope;
    private final List<URI> ranking;
    private final LongSupplier handled;

    /** The ID of the current stream. It is empty with a user token. */
    volatile String stream = "";
    private volatile RuntimeException failure; // of the last read, or null

    // A caller writes lowest and then reads the position. The loop writes the position and then reads lowest. So one of
    // them always sees the other, and the loop needs no lock while no caller waits.
    private volatile long lowest = Long.MAX_VALUE;

    /** Takes the scope and the ranking of the subscription, and its position. */
    Barrier(Cluster cluster, Scope scope, List<URI> ranking, LongSupplier handled) {
        this.cluster = cluster;
        this.scope = scope;
        this.ranking = ranking;
        this.handled = handled;
        scope.onClose(this::wake);
    }

    /** Notes that the position has moved. */
    void advance(long seq) {
        if (seq >= lowest) {
            wake();
        }
    }

    /** Makes the calls fail until the program reads again. */
    void fail(RuntimeException e) {
        failure = e;
        wake();
    }

    /** Notes that the program reads again. */
    void recover() {
        if (failure != null) {
            failure = null;
        }
    }

    private synchronized void wake() {
        lowest = Long.MAX_VALUE;
        notifyAll();
    }

    void await(Duration timeout) {
        Duration limit = Cluster.min(timeout, Cluster.FOREVER);
        long deadline = System.nanoTime() + limit.toNanos();
        checkOpen();

        Long seq = cluster.within(limit, this::askForEnd);
        try {
            awaitHandled(seq == null ? Long.MAX_VALUE : seq, deadline);
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        }
    }

    /** Returns null if the subscription has ended meanwhile. A ClosedException would be taken for the timeout. */
    private Long askForEnd(Scope limited) {
        while (failure == null && !scope.isClosed()) {
            if (stream.isEmpty()) {
                throw new DeniedException("", "a subscription with a user token can't catch up: use reportLive");
            }

            var request = new Request("GET", "catch-up/" + Request.escape(stream));
            request.ranking = ranking;
            request.isAnsweredBy = answer -> answer.has("seq");
            Response response = cluster.call(request, limited);
            if (!response.json.text("code").equals("NO_STREAM")) {
                return response.result().number("seq");
            }
            limited.sleep(RETRY);
        }
        return null;
    }

    private synchronized void awaitHandled(long seq, long deadline) throws InterruptedException {
        for (lowest = Math.min(lowest, seq); handled.getAsLong() < seq; lowest = Math.min(lowest, seq)) {
            checkOpen();
            long left = deadline - System.nanoTime();
            if (left <= 0) {
                throw new UnavailableException("at the timeout, the program has handled the subscription up to seq "
                        + handled.getAsLong() + " of " + seq + ": it is behind, or no other thread reads it");
            }
            TimeUnit.NANOSECONDS.timedWait(this, left);
        }
    }

    private void checkOpen() {
        RuntimeException cause = failure;
        if (cause != null) {
            throw new ClosedException("the subscription has failed: " + cause.getMessage()).causedBy(cause);
        }
        if (scope.isClosed()) {
            throw new ClosedException("the subscription is closed");
        }
    }
}
