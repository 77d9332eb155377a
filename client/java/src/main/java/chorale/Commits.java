package chorale;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/** The handled messages of a lease that aren't committed yet, and the requests to /v1/commit. */
final class Commits {
    private static final int BATCH_BYTES = 1 << 20;
    private static final long BATCH_NANOS = TimeUnit.MILLISECONDS.toNanos(100);
    /** For this long after a commit, a position without outputs waits for later ones. */
    private static final long POSITION_NANOS = TimeUnit.SECONDS.toNanos(1);

    /**
     * The result of handling an event.
     *
     * @param input null if the event is no message. There are no outputs then.
     * @param after the position after the event, or null for a retried dead letter
     * @param givenUp whether the outputs are the request for a dead letter
     */
    record Step(Input input, Mark after, byte[] outputs, boolean givenUp) {
        static Step upTo(Mark after) {
            return new Step(null, after, Body.NONE, false);
        }

        boolean isOnlyPosition() {
            return outputs.length == 0 && after != null;
        }
    }

    /** Says that the cluster has refused the outputs of the oldest step. */
    record Refusal(Step step, ChoraleException error) {}

    private final GroupMember consumer;
    private final Json leased;
    private final Scope scope;

    // Guarded by this, which is held during a commit.
    private final List<Step> steps = new ArrayList<>();
    private long outputBytes;
    private long committedSeq;
    private long committedAt = System.nanoTime() - POSITION_NANOS; // the first commit is due at once

    Commits(GroupMember consumer, Json leased, Scope scope) {
        this.consumer = consumer;
        this.leased = leased;
        this.scope = scope;
        committedSeq = leased.number("seq");
    }

    /** Adds a step. That of a retried dead letter must be committed alone. */
    synchronized void add(Step step) {
        // A position replaces the one before it, so the inputs don't stay in memory while it waits.
        int last = steps.size() - 1;
        if (last >= 0 && steps.get(last).isOnlyPosition() && step.isOnlyPosition()) {
            steps.remove(last);
        }

        steps.add(step);
        outputBytes += step.outputs().length;
    }

    /** Reports whether it is time to commit. Outputs wait only while the lease has more messages to handle. */
    synchronized boolean isDue(boolean idle) {
        long age = System.nanoTime() - committedAt;
        if (outputBytes == 0) {
            return age >= POSITION_NANOS;
        }
        return idle || outputBytes >= BATCH_BYTES || age >= BATCH_NANOS;
    }

    /**
     * Commits all steps and returns null, or stops before the first one whose outputs are refused.
     *
     * <p>The cluster doesn't say whose outputs it refuses, so this halves the commit. If step 3 of 4 is to blame, it
     * tries 1 to 4, stores 1 and 2, tries 3 and 4, and then 3 alone.
     */
    synchronized Refusal flush() {
        int count = steps.size();
        while (!steps.isEmpty()) {
            count = Math.min(count, steps.size());
            List<byte[]> outputs = new ArrayList<>(count);
            steps.subList(0, count).forEach(step -> outputs.add(step.outputs()));

            ChoraleException error = commit(count, outputs);
            if (error != null && count == 1) {
                return new Refusal(steps.get(0), error);
            }
            if (error != null) {
                count /= 2;
            }
        }
        return null;
    }

    /**
     * Commits a refused step again, as a dead letter unless that is null. Returns the error if that is refused too, or
     * null.
     */
    synchronized ChoraleException retry(Step refused, byte[] deadLetter) {
        if (steps.isEmpty() || steps.get(0) != refused) { // the thread that renews has committed it meanwhile
            return null;
        }

        ChoraleException error = commit(1, List.of(deadLetter == null ? refused.outputs() : deadLetter));
        if (error == null && deadLetter != null) {
            consumer.deadLetters.increment();
        }
        return error;
    }

    /** Commits the oldest steps, and returns null. Returns an error that the outputs may cause, and throws others. */
    private ChoraleException commit(int count, List<byte[]> outputs) {
        Step last = steps.get(count - 1);
        boolean isLetter = last.after() == null;
        Request request = request().with("dead_letter", consumer.options.deadLetter);
        if (isLetter) {
            request.with("letter", last.input().letter());
        } else {
            request.with("position", last.after().position()).with("after", committedSeq);
        }

        try {
            send(request.withMessages(Body.join(outputs)));
        } catch (InvalidException | DeniedException | RefusedException e) {
            boolean aboutLease = Set.of("LEASE_LOST", "NO_GROUP", "POSITION_DIFFERS").contains(e.code());
            boolean aboutToken = e instanceof DeniedException && !e.code().equals("DENIED");
            boolean hasOutputs = outputs.stream().anyMatch(encoded -> encoded.length > 0);
            if (!hasOutputs || aboutLease || aboutToken) {
                throw e;
            }
            return e;
        }

        List<Step> committed = steps.subList(0, count);
        for (Step step : committed) {
            outputBytes -= step.outputs().length;
            if (step.givenUp()) {
                consumer.deadLetters.increment();
            }
        }
        committed.clear();
        committedSeq = isLetter ? committedSeq : last.after().seq();
        committedAt = System.nanoTime();
        return null;
    }

    /** Returns a request that only renews the lease, unless the caller adds parameters. */
    Request request() {
        var request = new Request("POST", "commit/").with("group", consumer.options.group)
                .with("slot", leased.number("slot")).with("lease", leased.number("lease"));
        request.giveUpAfter = () -> consumer.isStopping() ? consumer.cluster.silence.dead : Cluster.FOREVER;
        return request;
    }

    void send(Request request) {
        try {
            consumer.cluster.call(request, scope).result();
        } catch (UnavailableException e) {
            throw unanswered().causedBy(e);
        }
    }

    static UncertainException unanswered() {
        return new UncertainException("the last commit got no answer, so the next owner may handle messages again");
    }
}
