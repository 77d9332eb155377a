package chorale;

import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/**
 * The lifetime of a client, a publisher, a subscription or a lease. Closing it ends its waits, its responses and its
 * child scopes. It is safe for concurrent use.
 */
final class Scope implements AutoCloseable {
    /** An operation that an interrupt can end. */
    interface Blocking<T, E extends Exception> {
        T run() throws E, InterruptedException;
    }

    private final Set<Runnable> onClose = ConcurrentHashMap.newKeySet();
    private final Set<Thread> waiting = new HashSet<>(); // guarded by this
    private volatile boolean closed;
    private final String closedMessage;

    /** Takes the message of the {@link ClosedException} that ends its waits. */
    Scope(String closedMessage) {
        this.closedMessage = closedMessage;
    }

    /** Returns a thread that isn't started yet, and won't keep the JVM alive. */
    static Thread daemon(String name, Runnable task) {
        return Thread.ofPlatform().name("chorale-".concat(name)).daemon().unstarted(task);
    }

    static InterruptException interrupted() {
        Thread.currentThread().interrupt();
        return new InterruptException("the thread was interrupted");
    }

    Scope child() {
        var child = new Scope(closedMessage);
        child.onClose(onClose(child::close));
        return child;
    }

    /** Runs an action once the scope is closed. Returns a function that withdraws the action. */
    Runnable onClose(Runnable action) {
        onClose.add(action);
        if (closed && onClose.remove(action)) {
            action.run();
        }
        return () -> onClose.remove(action);
    }

    boolean isClosed() {
        return closed;
    }

    void checkOpen() {
        if (closed) {
            throw new ClosedException(closedMessage);
        }
    }

    /**
     * Runs an operation, and throws {@link ClosedException} if the scope is closed first. For that, {@link #close}
     * interrupts the thread. The caller never sees that interrupt.
     */
    <T, E extends Exception> T await(Blocking<T, E> operation) throws E {
        synchronized (this) {
            checkOpen();
            waiting.add(Thread.currentThread());
        }
        try {
            return operation.run();
        } catch (InterruptedException e) {
            checkOpen();
            throw interrupted();
        } finally {
            synchronized (this) {
                waiting.remove(Thread.currentThread());
                if (closed) {
                    Thread.interrupted();
                }
            }
        }
    }

    void sleep(Duration duration) {
        await(() -> {
            TimeUnit.NANOSECONDS.sleep(duration.toNanos());
            return null;
        });
    }

    @Override
    public void close() {
        synchronized (this) {
            closed = true;
            waiting.forEach(Thread::interrupt);
        }
        for (Runnable action : onClose) {
            if (onClose.remove(action)) {
                action.run();
            }
        }
    }
}
