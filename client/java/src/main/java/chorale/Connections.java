package chorale;

import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLSocketFactory;

/**
 * The pool of a client's idle connections. It has no limit on their number, so a burst of calls finds those of the last
 * burst. It is safe for concurrent use.
 */
final class Connections {
    private static final Duration MAX_IDLE = Duration.ofSeconds(30);

    private final Tls tls; // null if no node uses it, because starting it takes longer than everything else
    private final Scope scope;

    // Guarded by this.
    private final Map<URI, Deque<Connection>> idle = new HashMap<>(); // the most recently used one comes first
    private boolean sweeping;

    Connections(DialOptions options, List<URI> nodes, Scope scope) {
        boolean secure = false;
        for (URI node : nodes) {
            secure |= usesTls(node);
        }
        tls = secure ? new Tls(options) : null;
        this.scope = scope;
    }

    private static boolean usesTls(URI node) {
        return node.getScheme().equals("https");
    }

    /** Returns an idle connection, or a new one that isn't connected yet. The node's certificate must name the host. */
    Connection take(URI node, String host) throws IOException {
        SSLSocketFactory factory = usesTls(node) ? tls.factory() : null;
        for (Connection connection = poll(node); connection != null; connection = poll(node)) {
            if (connection.tls == factory && !connection.isStale()) {
                return connection;
            }
            connection.abort(null);
        }
        return new Connection(node, host, factory);
    }

    private synchronized Connection poll(URI node) {
        Deque<Connection> own = idle.get(node);
        return own == null ? null : own.poll();
    }

    /** Takes a connection whose response has been read to its end. */
    synchronized void release(Connection connection) {
        if (scope.isClosed() || !connection.isReusable()) {
            connection.abort(null);
            return;
        }

        connection.idleSince = System.nanoTime();
        idle.computeIfAbsent(connection.node, node -> new ArrayDeque<>()).push(connection);
        if (!sweeping) {
            sweeping = true;
            Scope.daemon("pool", this::sweep).start();
        }
    }

    /** Closes the idle connections of a node that has failed. If its machine is gone, each would cost a timeout. */
    synchronized void drop(URI node) {
        for (Connection connection = poll(node); connection != null; connection = poll(node)) {
            connection.abort(null);
        }
    }

    /** Closes all idle connections. */
    synchronized void clear() {
        idle.keySet().forEach(this::drop);
    }

    /** Runs while there are idle connections, and closes the old ones. */
    private void sweep() {
        try {
            do {
                scope.sleep(MAX_IDLE.dividedBy(2));
            } while (closeOld());
        } catch (ClosedException e) {
            // Closing the client clears the pool.
        }
    }

    /** Reports whether any are left. */
    private synchronized boolean closeOld() {
        for (Deque<Connection> own : idle.values()) {
            while (!own.isEmpty() && System.nanoTime() - own.getLast().idleSince > MAX_IDLE.toNanos()) {
                own.removeLast().abort(null);
            }
        }
        idle.values().removeIf(Deque::isEmpty);
        sweeping = !idle.isEmpty();
        return sweeping;
    }
}
