package chorale;

import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.atomic.LongAdder;
import java.util.stream.Collectors;

/** A consumer that follows the node's events, and has a {@link Lease} for each of its slots. */
final class GroupMember implements GroupConsumer {
    /** The last commit gets this long, even if the handler has used up all the time for stopping. */
    private static final Duration LAST_COMMIT = Duration.ofSeconds(1);

    final Cluster cluster;
    final ConsumerOptions options;
    private final Duration callTimeout; // can be null
    private final String memberId = UUID.randomUUID().toString().replace("-", "").substring(16);

    private final AtomicBoolean started = new AtomicBoolean();
    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch finished = new CountDownLatch(1);
    private final AtomicReference<Throwable> failure = new AtomicReference<>();
    /** The newest lease of each slot. It is its own lock, and gets no more entries once the consumer is stopping. */
    private final Map<Long, Lease> leases = new HashMap<>();

    private volatile boolean paused;
    /** Counts the pauses that have ended. The time for which a message has been failing begins again after each. */
    final AtomicLong pauses = new AtomicLong();

    // See ConsumerStats.
    final LongAdder handled = new LongAdder();
    final LongAdder failures = new LongAdder();
    final LongAdder deadLetters = new LongAdder();

    GroupMember(Cluster cluster, ConsumerOptions options, Duration callTimeout) {
        this.cluster = cluster;
        this.options = options;
        this.callTimeout = callTimeout;
    }

    @Override
    public void run(Handler handler) {
        if (started.getAndSet(true)) {
            throw new ClosedException("the consumer has already run: create another one");
        }

        try (Scope scope = cluster.scope.child()) {
            spawn("member", scope, () -> stayJoined(handler, scope));
            scope.await(() -> {
                stopping.await();
                endLeases();
                return null;
            });
        } finally {
            finished.countDown();
        }

        if (failure.get() instanceof Error error) {
            throw error;
        }
        if (failure.get() instanceof RuntimeException error) {
            throw error;
        }
    }

    /** Lets the leases finish and commit, but only for a limited time, because all nodes may be dead or frozen. */
    private void endLeases() throws InterruptedException {
        List<Lease> last = activeLeases();
        last.forEach(Lease::stop);

        long now = System.nanoTime();
        long handlerDeadline = now + options.timeout.toNanos();
        long commitNanos = Math.max(options.timeout.toNanos(), cluster.silence.dead.toNanos()) + LAST_COMMIT.toNanos();
        for (Lease lease : last) {
            if (!lease.awaitEnd(handlerDeadline, now + commitNanos)) {
                failure.compareAndSet(null, Commits.unanswered());
            }
        }
    }

    @Override
    public void pause() {
        paused = true;
    }

    @Override
    public synchronized void resume() {
        if (paused) {
            pauses.incrementAndGet();
            paused = false;
        }
    }

    @Override
    public boolean paused() {
        return paused;
    }

    @Override
    public List<Integer> slots() {
        return activeLeases().stream().map(lease -> lease.slot).sorted().toList();
    }

    @Override
    public Lag lag() {
        var request = new Request("GET", "groups/").with("group", options.group);
        Json group = cluster.within(callTimeout, scope -> cluster.call(request, scope)).result();
        if (!group.has("lag")) {
            throw new RefusedException("", "the node can't measure the lag: " + group.text("lag_error"));
        }

        Json lag = group.object("lag");
        Json messages = lag.object("messages");
        boolean exact = messages.number("low") == messages.number("high") && !lag.flag("age_estimated");
        return new Lag(messages.number("estimate"), lag.seconds("age_seconds"), exact);
    }

    @Override
    public ConsumerStats stats() {
        return new ConsumerStats(handled.sum(), failures.sum(), deadLetters.sum());
    }

    @Override
    public void stop() {
        stopping.countDown();
    }

    @Override
    public void close() {
        stop();
        try {
            if (started.get() && activeLeases().stream().noneMatch(Lease::isCurrentThread)) {
                finished.await();
            }
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        }
    }

    boolean isStopping() {
        return stopping.getCount() == 0;
    }

    /** Runs a task in a new thread. See {@link #guard}. */
    void spawn(String name, Scope scope, Runnable task) {
        Scope.daemon(name, () -> guard(scope, task)).start();
    }

    /** Runs a task. Its failure ends the consumer, unless it only means that a lease or its scope has ended. */
    void guard(Scope scope, Runnable task) {
        try {
            task.run();
        } catch (RuntimeException | Error e) {
            if (e instanceof RefusedException refusal && refusal.code().equals("LEASE_LOST")) {
                scope.close();
            } else if (!scope.isClosed()) {
                failure.compareAndSet(null, e);
                stop();
            }
        }
    }

    private List<Lease> activeLeases() {
        synchronized (leases) {
            return leases.values().stream().filter(Lease::isActive).toList();
        }
    }

    private void stayJoined(Handler handler, Scope scope) {
        long workedAt = System.nanoTime();
        for (boolean again = false;; again = true) {
            Response stream = cluster.call(joinRequest(again), scope);
            try (stream) {
                Json event = stream.result();
                while (!event.text("event").equals("error")) {
                    workedAt = System.nanoTime();
                    follow(event, handler, scope);
                    event = stream.nextEvent(Cluster.never());
                }
                cluster.streamFailed(stream, event, workedAt);
            } catch (IOException e) {
                scope.checkOpen();
                cluster.leave(stream.node, e, workedAt);
            }
            scope.sleep(new Backoff(200).next());
        }
    }

    private Request joinRequest(boolean again) {
        var request = new Request("POST", "join/")
                .with("group", options.group)
                .with("filter", options.filters)
                .with("slots", options.slots)
                .with("key_levels", options.keyLevels)
                .with("member", Objects.requireNonNullElseGet(options.member, GroupMember::processName))
                .with("member_id", memberId)
                .with("timeout", options.timeout.toMillis() + "ms")
                .with("dead_letter", options.deadLetter)
                .with("deletions", options.onDeleted != null)
                .with("deliver", false); // otherwise, a request to release a slot would wait behind its messages
        request.stream = true;
        if (options.start != null) {
            request.with(options.start.parameter, options.start.value);
        }

        if (again) {
            String kept = activeLeases().stream().map(l -> l.slot + ":" + l.token).collect(Collectors.joining(","));
            request.with("again", true).with("leases", kept.isEmpty() ? null : kept);
            request.giveUpAfter = () -> Cluster.FOREVER;
        }
        return request;
    }

    /** The process ID alone says little, because it is 1 in most containers. */
    private static String processName() {
        String host;
        try {
            host = InetAddress.getLocalHost().getHostName();
        } catch (UnknownHostException e) {
            host = e.getMessage().split(":")[0]; // the JDK can't resolve the name, but begins its error with it
        }
        return host.substring(0, Math.min(host.length(), 64)) + ":" + ProcessHandle.current().pid();
    }

    private void follow(Json event, Handler handler, Scope scope) {
        synchronized (leases) {
            Lease lease = leases.get(event.number("slot"));
            if (event.text("event").equals("leased")) {
                if (lease != null) {
                    lease.abort();
                }
                if (!isStopping()) {
                    var next = new Lease(this, handler, event, scope.child());
                    leases.put(event.number("slot"), next);
                    next.start(lease);
                }
            } else if (lease != null && lease.token == event.number("lease")) {
                switch (event.text("event")) {
                    case "renew" -> lease.renew();
                    case "release" -> lease.stop();
                    case "retry" -> lease.offer(event);
                    case "lost" -> lease.abort();
                    default -> {
                        // A newer node can have more events.
                    }
                }
            }
        }
    }
}
