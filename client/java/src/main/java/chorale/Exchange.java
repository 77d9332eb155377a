package chorale;

import java.io.IOException;
import java.util.concurrent.atomic.AtomicReference;

/**
 * The use of a connection for one request and its response. It ends once: the connection either returns to the pool or
 * is closed. So a late cancellation can't hit the next request. It is safe for concurrent use.
 */
final class Exchange {
    final Connection connection;
    /** Closing it ends the exchange. */
    final Scope scope;
    private final Connections pool;
    private final AtomicReference<Connection> owned;

    Exchange(Connection connection, Connections pool, Scope parent) {
        this.connection = connection;
        this.pool = pool;
        owned = new AtomicReference<>(connection);
        scope = parent.child();
        scope.onClose(() -> abort(null));
    }

    /** Makes the current or next read or write fail. The reason can be null. */
    void abort(IOException why) {
        if (owned.getAndSet(null) != null) {
            connection.abort(why);
        }
    }

    /** Gives up the connection after the end of the response. */
    void finish() {
        if (owned.getAndSet(null) != null) {
            pool.release(connection);
        }
    }

    /** Returns why a read or write has failed. Throws if the cause is a closed scope or an interrupt. */
    IOException explain(IOException failure) {
        scope.checkOpen();
        if (Thread.currentThread().isInterrupted()) {
            throw Scope.interrupted();
        }
        return connection.explain(failure);
    }
}
