package chorale;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * Tells a silent node from a busy one. client/DESIGN.md has the rule and its reasons.
 *
 * <p>If a node owes an answer and sends nothing, the client pings it. If the ping gets no answer while another node,
 * the witness, does answer, the node is silent, and everything on it fails over. A thread of the client does that, so
 * it goes on after a caller has given up. It is safe for concurrent use.
 */
final class Silence {
    static final String REASON = "it is silent, while another node answers";

    /** How long a call waits for a ping before it passes over the node. */
    private static final long CONFIRM = Duration.ofMillis(250).toNanos();
    private static final long POLL = Duration.ofMillis(20).toNanos();
    private static final Duration KEEP_ALIVE = Duration.ofSeconds(1);
    private static final long NEVER = -1;

    /** The limit for a ping, and for a keep-alive that is due. */
    final Duration dead;
    final Duration streamTimeout;
    /** The limit for an answer, because a ping says nothing about another connection. */
    final Duration lost;
    private final long quiet; // from the last sign of life to the ping
    private final long step; // from the ping to asking a witness, and from its answer to leaving the node
    private final long maxExtra; // what a slow node can gain for each step

    private final long origin = System.nanoTime(); // of all times
    private final Map<URI, Node> nodes = new ConcurrentHashMap<>();
    private final Nodes choice;
    private final Scope scope;
    private final Consumer<URI> sendPing;
    private volatile long refusedAt = NEVER;

    /** The function sendPing blocks. Its answer must be passed to {@link Node#hear}, like all others. */
    Silence(Duration stallTimeout, Nodes choice, Scope scope, Consumer<URI> sendPing) {
        Duration unit = Cluster.min(stallTimeout, Duration.ofDays(365)); // its multiples must not overflow
        quiet = unit.toNanos() / 2;
        step = unit.toNanos() / 4;
        maxExtra = 3 * unit.toNanos();
        dead = unit.multipliedBy(3);
        streamTimeout = KEEP_ALIVE.plus(dead);
        lost = unit.multipliedBy(12);

        this.scope = scope;
        this.sendPing = sendPing;
        this.choice = choice;
    }

    Node of(URI address) {
        return nodes.computeIfAbsent(address, Node::new);
    }

    private long now() {
        return System.nanoTime() - origin;
    }

    private void sleep(long nanos) {
        scope.sleep(Duration.ofNanos(nanos));
    }

    private record Ping(long began, Thread thread) {}

    /** A wait for a node. Its functions run in the node's thread. */
    private final class Expectation {
        final long began = now();
        final Runnable onSilent;
        final Runnable onLate; // null if the response has begun
        boolean reported;

        Expectation(Runnable onSilent, Runnable onLate) {
            this.onSilent = onSilent;
            this.onLate = onLate;
        }
    }

    /** What the client knows about one node. */
    final class Node {
        private final URI address;
        private volatile long heardAt = NEVER;
        private volatile long silentAt = NEVER; // when the client has last found it silent

        // Guarded by this.
        private final Set<Expectation> expectations = new HashSet<>();
        private long askedAt = NEVER; // when the first request was sent since the node was last heard
        private boolean watched;
        private Ping ping;
        private long extra;
        private long extraUntil;

        private Node(URI address) {
            this.address = address;
        }

        /** Notes a sign of life. It never blocks. */
        void hear() {
            heardAt = now();
        }

        /**
         * Expects something from the node until the scope is closed. If it is closed early, the node still owes a sign
         * of life. The function onLate runs once if the wait is long. It is null if the response has begun.
         */
        void expect(Scope during, Runnable onSilent, Runnable onLate) {
            var expectation = new Expectation(onSilent, onLate);
            add(expectation);
            during.onClose(() -> remove(expectation));
        }

        private synchronized void add(Expectation expectation) {
            if (owesSince() == NEVER) {
                askedAt = now();
            }
            expectations.add(expectation);

            if (!watched) {
                watched = true;
                Scope.daemon("silence", this::watch).start();
            }
        }

        private synchronized void remove(Expectation expectation) {
            expectations.remove(expectation);
        }

        /** Returns since when the client expects something and has heard nothing, or NEVER. */
        private synchronized long owesSince() {
            boolean owes = !expectations.isEmpty() || askedAt > heardAt;
            return owes ? Math.max(askedAt, heardAt) : NEVER;
        }

        /** Notes that a request has failed, so the node no longer owes its answer. */
        synchronized void settle() {
            if (expectations.isEmpty()) {
                askedAt = NEVER;
            }
        }

        /** Notes that the node can't serve. The cause may be a silent leader, so the others must be confirmed. */
        void refused() {
            refusedAt = heardAt;
        }

        /** Reports whether a call may go to the node. If the node may be silent, it must first answer a ping. */
        boolean confirm(Scope call) {
            if (!isDoubtful()) {
                return true;
            }

            Ping pending = ping();
            return call.await(() -> {
                TimeUnit.NANOSECONDS.timedJoin(pending.thread(), pending.began() + CONFIRM - now());
                return !pending.thread().isAlive(); // if the ping has failed, the call finds out why just as fast
            });
        }

        private synchronized boolean isDoubtful() {
            boolean afterRefusal = heardAt < refusedAt;
            // One ping serves all refusals of an election. Otherwise a distant node would never count as confirmed.
            boolean confirmed = ping != null && !ping.thread().isAlive() && now() - ping.began() < 4 * quiet;
            return heardAt < silentAt || (afterRefusal && !confirmed);
        }

        /** Reports whether a node that isn't confirmed has had enough time, and so counts as tried. */
        synchronized boolean ignoresPing() {
            return now() - ping.began() >= quiet;
        }

        /** Returns the pending ping, or a new one. */
        private synchronized Ping ping() {
            if (ping == null || !ping.thread().isAlive()) {
                ping = new Ping(now(), Scope.daemon("ping", () -> sendPing.accept(address)));
                ping.thread().start();
            }
            return ping;
        }

        /** Runs while the node owes something. */
        private void watch() {
            try {
                sleep(quiet); // even if the answer has come, or each call would start a thread
                for (long since = keepWatching(); since != NEVER; since = keepWatching()) {
                    long began = now();
                    long untilPing = pingAt(since) - began;
                    if (untilPing > 0) {
                        sleep(Math.min(untilPing, quiet));
                    } else {
                        conclude(since, isSilent(since));
                        extend(Math.min(2 * (heardAt - began), maxExtra));
                    }
                    reportLate();
                }
            } catch (ClosedException e) {
                // Nothing waits for the node any more.
            }
        }

        /** The longer the calls have been waiting for a node that answers, the rarer its pings are. */
        private synchronized long pingAt(long since) {
            long queued = expectations.stream().mapToLong(e -> e.onLate == null ? 0 : since - e.began).min().orElse(0);
            return since + Math.max(quiet, Math.min(queued, dead.toNanos())) + extra();
        }

        /** Returns how much longer each step of the rule takes, because the node was slow to answer a ping. */
        private synchronized long extra() {
            return now() < extraUntil ? extra : 0;
        }

        private synchronized void extend(long by) {
            if (by >= extra()) {
                extra = by;
                extraUntil = now() + 5 * by;
            }
        }

        private synchronized long keepWatching() {
            long since = owesSince();
            watched = since != NEVER;
            return since;
        }

        /** Pings the node, and asks a witness if the answer is late. */
        private boolean isSilent(long since) {
            if (choice.shared.size() == 1) { // only a spare can be the witness
                choice.findSpares(address);
            }

            var unasked = new ArrayList<Node>();
            choice.withSpares(choice.shared).forEach(other -> unasked.add(of(other)));
            unasked.remove(this);
            unasked.sort(Comparator.comparing(other -> other.heardAt < other.silentAt));
            if (unasked.isEmpty()) {
                sleep(quiet);
                return false;
            }

            ping();
            long patience = step + extra();
            long askAt = now() + patience;
            // The limit counts from the last witness, because one step of a slow node can be longer than dead.
            long giveUpAt = Long.MAX_VALUE;
            Map<Node, Long> witnesses = new HashMap<>(); // when each was asked
            while (owesSince() == since && now() < giveUpAt) {
                // One witness at a time, because in a crowd each new connection makes things worse.
                if (!unasked.isEmpty() && now() >= askAt) {
                    witnesses.put(unasked.get(0), now());
                    unasked.remove(0).ping();
                    askAt = now() + 2 * patience;
                    if (unasked.isEmpty()) {
                        giveUpAt = now() + dead.toNanos();
                    }
                }

                sleep(POLL);
                for (var witness : witnesses.entrySet()) {
                    long took = witness.getKey().heardAt - witness.getValue();
                    if (took >= 0 && owesSince() == since) {
                        ping(); // an outage of the client's network may have outlasted the first ping
                        sleep(Math.max(patience, took)); // if the witness was slow, the node gets as long again
                        sleep(POLL); // a process that has been paused must first read what has arrived
                        return owesSince() == since;
                    }
                }
            }
            return false;
        }

        private void conclude(long since, boolean silent) {
            List<Expectation> ended = List.of();
            synchronized (this) {
                if (silent) {
                    silentAt = now();
                    choice.failed(address);
                    ended = List.copyOf(expectations);
                    expectations.clear();
                }
                if (owesSince() == since) {
                    settle();
                }
            }
            ended.forEach(expectation -> expectation.onSilent.run());
        }

        private void reportLate() {
            List<Expectation> all;
            synchronized (this) {
                all = List.copyOf(expectations);
            }

            for (Expectation expectation : all) {
                boolean unreported = expectation.onLate != null && !expectation.reported;
                if (unreported && now() - expectation.began >= dead.toNanos()) {
                    expectation.onLate.run();
                    expectation.reported = true;
                }
            }
        }
    }
}
