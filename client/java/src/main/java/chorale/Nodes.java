package chorale;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import java.util.function.Predicate;

/**
 * Chooses nodes by rendezvous hashing: a random key ranks them, and the first that works is used. client/rank.go
 * explains why that evens out the load. This client's nodes never change, so a shuffle stands for the key and its hash.
 * It is safe for concurrent use.
 */
final class Nodes {
    private static final long PROBE_EVERY = Duration.ofSeconds(10).toNanos();
    private static final long MIN_SEARCH_PAUSE = Duration.ofMinutes(1).toNanos();
    private static final long MAX_SEARCH_PAUSE = Duration.ofMinutes(3).toNanos();

    final List<URI> all;
    /** The ranking of all requests that end, so that they can share connections. */
    final List<URI> shared;
    /** Tests replace it. */
    LongSupplier clock = System::nanoTime;

    private final Predicate<URI> isReady;
    /** When each failed node has last failed or was probed. The oldest failure comes first. Guarded by this. */
    private final Map<URI, Long> failed = new LinkedHashMap<>();

    /** The predicate asks a node, and may block. */
    Nodes(List<URI> all, Predicate<URI> isReady) {
        this.all = all;
        this.isReady = isReady;
        shared = newRanking();
    }

    /** Returns all nodes, the best one first. */
    List<URI> newRanking() {
        var ranking = new ArrayList<>(all);
        Collections.shuffle(ranking);
        return ranking;
    }

    /** Returns the working nodes that a call hasn't tried, and then those that have failed longest ago. */
    synchronized List<URI> inOrder(List<URI> ranking, Set<URI> tried) {
        var order = new ArrayList<>(ranking);
        order.removeAll(failed.keySet());
        if (!order.isEmpty()) {
            probeFailed();
        }

        order.addAll(failed.keySet());
        order.sort(Comparator.comparing(tried::contains));
        return order;
    }

    synchronized void failed(URI node) {
        failed.remove(node);
        failed.put(node, clock.getAsLong());
    }

    synchronized void worked(URI node) {
        failed.remove(node);
    }

    /** While other nodes work, no call would find out that a failed one is back. */
    private void probeFailed() {
        for (var entry : failed.entrySet()) {
            if (clock.getAsLong() - entry.getValue() >= PROBE_EVERY) {
                entry.setValue(clock.getAsLong());
                Scope.daemon("probe", () -> probe(entry.getKey())).start();
            }
        }
    }

    private boolean probe(URI node) {
        boolean ready = isReady.test(node);
        if (ready) {
            worked(node);
        }
        return ready;
    }

    /** Looks for a better node for one stream. Its pauses are random, so that a node gets its share back gradually. */
    final class Search {
        private final List<URI> better;
        private final AtomicReference<URI> found = new AtomicReference<>();
        private long dueAt = nextSearch();

        Search(List<URI> ranking, URI current) {
            better = ranking.subList(0, ranking.indexOf(current));
        }

        /** Returns a better node that is ready, or null. It starts a search if one is due, and never waits. */
        URI poll() {
            if (better.isEmpty()) {
                return null;
            }

            if (clock.getAsLong() - dueAt >= 0) {
                dueAt = nextSearch();
                Runnable search = () -> better.stream().filter(Nodes.this::probe).findFirst().ifPresent(found::set);
                Scope.daemon("search", search).start();
            }
            return found.getAndSet(null);
        }

        private long nextSearch() {
            return clock.getAsLong() + ThreadLocalRandom.current().nextLong(MIN_SEARCH_PAUSE, MAX_SEARCH_PAUSE);
        }
    }
}
