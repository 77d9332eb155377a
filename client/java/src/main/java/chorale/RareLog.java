package chorale;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/** Logs at most one warning per minute, however many calls have the same trouble. It is safe for concurrent use. */
final class RareLog {
    private static final long PAUSE_NANOS = TimeUnit.MINUTES.toNanos(1);

    private final AtomicLong dueAt = new AtomicLong(System.nanoTime());

    void warn(String text) {
        long due = dueAt.get();
        long now = System.nanoTime();
        if (now - due >= 0 && dueAt.compareAndSet(due, now + PAUSE_NANOS)) {
            Cluster.warn(text, null);
        }
    }
}
