package chorale;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;

/** Checks the nodes once per second, but only after the program has shown interest. It is safe for concurrent use. */
final class StateWatch {
    private static final Duration PAUSE = Duration.ofSeconds(1);

    /** A call has succeeded, and no node has failed since. That decides the state until the first check has ended. */
    volatile boolean served;

    private final Cluster cluster;
    private final Consumer<State> listener; // can be null
    private volatile State found = State.CONNECTING;
    private boolean started; // guarded by this
    private URI good; // the node that was ready last time, or null

    StateWatch(Cluster cluster, Consumer<State> listener) {
        this.cluster = cluster;
        this.listener = listener;
    }

    State state() {
        if (cluster.scope.isClosed()) {
            return State.CLOSED;
        }
        start();
        State state = found;
        return state == State.CONNECTING && served ? State.CONNECTED : state;
    }

    synchronized void start() {
        if (!started) {
            started = true;
            Scope.daemon("state", this::watch).start();
        }
    }

    /** Only this thread calls the listener, so the changes arrive in order. */
    private void watch() {
        try {
            while (true) {
                boolean ready = findReadyNode();
                cluster.scope.checkOpen();
                change(ready ? State.CONNECTED : State.DISCONNECTED);
                cluster.scope.sleep(PAUSE);
            }
        } catch (ClosedException e) {
            change(State.CLOSED);
        }
    }

    private boolean findReadyNode() {
        List<URI> order = cluster.nodes.withSpares(cluster.nodes.shared);
        if (order.remove(good)) {
            order.add(0, good);
        }

        for (int i = 0; i < order.size(); i++) {
            URI node = order.get(i);
            if (cluster.isReady(node, cluster.options.stallTimeout)) {
                good = node;
                return true;
            }

            cluster.nodes.findSpares(node);
            cluster.nodes.withSpares(List.of()).stream().filter(spare -> !order.contains(spare)).forEach(order::add);
        }
        return false;
    }

    private void change(State state) {
        State before = found;
        found = state;
        if (state == before || listener == null) {
            return;
        }

        try {
            listener.accept(state);
        } catch (RuntimeException | Error e) {
            Cluster.warn("the function of onState has failed", e);
        }
        Thread.interrupted(); // a flag that the listener has left would end the watch
    }
}
