package chorale;

import java.net.InetAddress;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import java.util.function.Predicate;

/**
 * Chooses nodes by rendezvous hashing: a random key ranks them, and the first that works is used. client/rank.go
 * explains why that evens out the load. The given nodes never change, so a shuffle stands for the key and its hash.
 *
 * <p>A socket connects only to the first IP address of a host name. So each further one becomes a node of its own, a
 * spare, which calls use only while the given nodes fail. client/names.go has the rule. The class is safe for
 * concurrent use.
 */
final class Nodes {
    private static final long PROBE_EVERY = Duration.ofSeconds(10).toNanos();
    private static final long MIN_SEARCH_PAUSE = Duration.ofMinutes(1).toNanos();
    private static final long MAX_SEARCH_PAUSE = Duration.ofMinutes(3).toNanos();

    private final List<URI> given;
    /** The ranking of all requests that end, so that they can share connections. */
    final List<URI> shared;
    /** Tests replace it. */
    LongSupplier clock = System::nanoTime;

    private final Predicate<URI> isReady;
    /** When each failed node has last failed or was probed. The oldest failure comes first. Guarded by this. */
    private final Map<URI, Long> failed = new LinkedHashMap<>();
    /** The spares of each given node, from the latest lookup. Guarded by this. */
    private final Map<URI, List<URI>> spares = new HashMap<>();
    /** The host name of each spare. It keeps former ones, because calls may still use them. Guarded by this. */
    private final Map<URI, String> names = new HashMap<>();

    /** The predicate asks a node, and may block. */
    Nodes(List<URI> given, Predicate<URI> isReady) {
        this.given = given;
        this.isReady = isReady;
        shared = newRanking();
    }

    /** Looks up the host of a given node, and replaces its spares. It can block. */
    void findSpares(URI node) {
        if (!given.contains(node)) {
            return;
        }

        var found = new ArrayList<URI>();
        try {
            InetAddress[] ips = InetAddress.getAllByName(node.getHost());
            for (int i = 1; i < ips.length; i++) {
                String ip = ips[i].getHostAddress();
                found.add(new URI(node.getScheme(), null, ip, node.getPort(), "/", null, null)
                        .resolve(node.getRawPath()));
            }
        } catch (UnknownHostException | URISyntaxException e) {
            return; // the old spares may still work
        }

        found.removeAll(given);
        synchronized (this) {
            spares.put(node, found);
            found.forEach(spare -> names.put(spare, node.getHost()));
        }
    }

    /** Returns the host name for which a spare stands, or the own host of a given node. */
    synchronized String hostOf(URI node) {
        return names.getOrDefault(node, node.getHost());
    }

    /** Returns a new list with the nodes of a ranking, followed by the spares. */
    synchronized List<URI> withSpares(List<URI> ranking) {
        var all = new LinkedHashSet<>(ranking);
        spares.values().forEach(all::addAll);
        return new ArrayList<>(all);
    }

    /** Returns the given nodes, the best one first. */
    List<URI> newRanking() {
        var ranking = new ArrayList<>(given);
        Collections.shuffle(ranking);
        return ranking;
    }

    /** Returns the working nodes that a call hasn't tried, and then those that have failed longest ago. */
    synchronized List<URI> inOrder(List<URI> ranking, Set<URI> tried) {
        List<URI> order = withSpares(ranking);
        failed.keySet().retainAll(order); // forget the former spares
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
            better = ranking.contains(current) ? ranking.subList(0, ranking.indexOf(current)) : ranking;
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
