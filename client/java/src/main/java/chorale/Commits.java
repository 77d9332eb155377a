package chorale;

import java.io.ByteArrayOutputStream;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/** The handled messages of a lease that aren't committed yet, and the requests to /v1/commit. */
final class Commits {
    private static final int BATCH_BYTES = 1 << 20;
    private static final long BATCH_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

    /** A position and its seq. */
    record Mark(String position, long seq) {}

    private final GroupConsumer consumer;
    private final Json leased;
    private final Scope scope;

    // Guarded by this, which is held during a commit.
    private Mark committed;
    private Mark handled; // null if there is nothing to commit
    private final ByteArrayOutputStream outputs = new ByteArrayOutputStream();
    private long committedAt = System.nanoTime();

    Commits(GroupConsumer consumer, Json leased, Scope scope) {
        this.consumer = consumer;
        this.leased = leased;
        this.scope = scope;
        committed = new Mark(leased.text("position"), leased.number("seq"));
    }

    /** Says that the cluster has refused outputs. The cause has the reason. */
    static final class OutputsRefused extends Exception {
        private static final long serialVersionUID = 1;

        OutputsRefused(ChoraleException cause) {
            super("the outputs were refused: " + cause.getMessage(), cause);
        }
    }

    /** Notes that everything up to a position is handled. Commits if the batch is large, or the last commit old. */
    synchronized void add(Mark mark, byte[] lines) throws OutputsRefused {
        handled = mark;
        outputs.writeBytes(lines);

        if (outputs.size() >= BATCH_BYTES || System.nanoTime() - committedAt >= BATCH_NANOS) {
            flush();
        }
    }

    /** Commits the batch. After a refusal, the batch is unchanged. */
    synchronized void flush() throws OutputsRefused {
        if (handled != null) {
            commit(handled, outputs.toByteArray());
            discard();
        }
    }

    /** Commits without the batch, which must be empty. */
    synchronized void commit(Mark mark, byte[] lines) throws OutputsRefused {
        store(request().with("position", mark.position()).with("after", committed.seq()), lines);
        committed = mark;
        committedAt = System.nanoTime();
    }

    /** Drops the batch, and returns the committed position. */
    synchronized Mark discard() {
        handled = null;
        outputs.reset();
        return committed;
    }

    /** Returns a request that only renews the lease, unless the caller adds parameters. */
    Request request() {
        var request = new Request("POST", "commit/").with("group", consumer.options.group)
                .with("slot", leased.number("slot")).with("lease", leased.number("lease"));
        request.giveUpAfter = () -> consumer.isStopping() ? consumer.cluster.options.stallTimeout : Cluster.FOREVER;
        return request;
    }

    void store(Request request, byte[] lines) throws OutputsRefused {
        request.body = lines;
        try {
            send(request.with("dead_letter", consumer.options.deadLetter));
        } catch (InvalidException | DeniedException | RefusedException e) {
            boolean aboutLease = Set.of("LEASE_LOST", "NO_GROUP", "POSITION_DIFFERS").contains(e.code());
            boolean aboutToken = e instanceof DeniedException && !e.code().equals("DENIED");
            if (lines.length == 0 || aboutLease || aboutToken) {
                throw e;
            }
            throw new OutputsRefused(e);
        }
    }

    void send(Request request) {
        try {
            consumer.cluster.call(request, scope).result();
        } catch (UnavailableException e) {
            throw new UncertainException("the last commit got no answer, so the next owner may handle messages again")
                    .causedBy(e);
        }
    }
}
