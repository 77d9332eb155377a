package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** A member's work on one slot. One thread subscribes, handles and commits. Another one renews when the node asks. */
final class Lease {
    private static final Duration IDLE_POLL = Duration.ofMillis(200); // how soon an idle slot sees a stop or a letter
    private static final long FIRST_PAUSE_MILLIS = 100;
    private static final long LONGEST_PAUSE_MILLIS = 10_000;
    private static final long SLOW_NANOS = TimeUnit.SECONDS.toNanos(5); // a longer call is reported to operators
    private static final int MAX_REASON_CHARS = 300;
    private static final byte[] NO_OUTPUTS = {};

    private record RunningCall(Event event, boolean firstAttempt, long since) {}

    final int slot;
    final long token;
    private final GroupConsumer consumer;
    private final ConsumerOptions options;
    private final Handler handler;
    private final Json leased;
    private final Scope scope;
    private final Commits commits;

    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch ended = new CountDownLatch(1);
    private final Queue<Json> letters = new ConcurrentLinkedQueue<>(); // the node offers one at a time
    private long lastLetter;
    private final AtomicBoolean renewing = new AtomicBoolean();
    private final AtomicBoolean committingAside = new AtomicBoolean(); // for a worker whose handler is slow
    private volatile RunningCall running; // null between calls of the handler
    private volatile Thread worker;

    /**
     * Up to this seq, each message has its own commit. If the cluster refuses the outputs of seqs 11 to 20, it doesn't
     * say whose they are. So the worker handles these messages again, and a refusal then counts as a failed attempt.
     */
    private long oneByOneUntil;

    Lease(GroupConsumer consumer, Handler handler, Json leased, Scope scope) {
        this.consumer = consumer;
        this.handler = handler;
        this.leased = leased;
        this.scope = scope;
        options = consumer.options;
        slot = (int) leased.number("slot");
        token = leased.number("lease");
        commits = new Commits(consumer, leased, scope);
    }

    /** Starts the work, once the handler of the slot's former lease has returned. That lease can be null. */
    void start(Lease former) {
        Thread previous = former == null ? null : former.worker;
        worker = Scope.daemon("slot-" + slot, () -> {
            consumer.guard(scope, () -> work(previous));
            scope.close();
        });
        scope.onClose(ended::countDown);
        worker.start();
    }

    /** Lets the handler finish its message, commits, and releases the slot. */
    void stop() {
        stopping.countDown();
    }

    /** Interrupts the handler, and drops what isn't committed. */
    void abort() {
        scope.close();
    }

    /** Waits for the end. After the deadline, it still waits for the last commit, but no longer for the handler. */
    void awaitEnd(long deadline) throws InterruptedException {
        while (!ended.await(IDLE_POLL.toNanos(), TimeUnit.NANOSECONDS)) {
            if (running != null && System.nanoTime() - deadline > 0) {
                abort();
            }
        }
    }

    boolean isActive() {
        return !scope.isClosed();
    }

    boolean isCurrentThread() {
        return worker == Thread.currentThread();
    }

    /** Takes a dead letter to retry. The node offers it again after a failover. */
    void offer(Json retry) {
        if (retry.number("letter") != lastLetter) {
            lastLetter = retry.number("letter");
            letters.add(retry);
        }
    }

    /** Keeps the lease. If the handler is slow, this also commits what came before, and tells operators. */
    void renew() {
        if (renewing.getAndSet(true)) {
            return;
        }
        consumer.spawn("renew", scope, () -> {
            commits.send(commits.request());
            renewing.set(false); // the commit below may have to wait for a quota

            RunningCall call = running;
            if (call == null || !call.firstAttempt() || committingAside.getAndSet(true)) {
                return;
            }
            try {
                commits.flush();
                if (call == running && System.nanoTime() - call.since() > SLOW_NANOS) {
                    report(call.event(), "the handler hasn't returned yet");
                }
            } catch (Commits.OutputsRefused e) {
                // The worker gets the same refusal at its next commit.
            } finally {
                committingAside.set(false);
            }
        });
    }

    private boolean isStopping() {
        scope.checkOpen();
        return stopping.getCount() == 0 || consumer.isStopping();
    }

    private void work(Thread previous) {
        if (previous != null) {
            scope.await(() -> {
                previous.join(LONGEST_PAUSE_MILLIS); // a handler that ignores its interrupt must not hold up the slot
                return null;
            });
        }

        while (!isStopping()) {
            Subscription subscription = subscribe(commits.discard());
            try (subscription) {
                consume(subscription);
            } catch (Commits.OutputsRefused e) {
                oneByOneUntil = subscription.seq();
            }
        }
        if (!consumer.isStopping()) { // otherwise, leaving the group frees all slots
            commits.send(commits.request().with("release", true));
        }
    }

    private Subscription subscribe(Commits.Mark from) {
        var selection = new SubscribeOptions().name(options.group).set("group", options.group)
                .set("filter", leased.list("filters", String.class)).set("allow_gaps", options.onExpired != null);
        for (String name : List.of("slot", "slots", "key_levels", "lease")) {
            selection.set(name, leased.number(name));
        }
        return new Subscription(consumer.cluster, scope, selection).resume(from.position(), from.seq());
    }

    /** Handles events until the lease stops. It commits whenever it would have to wait for the next one. */
    private void consume(Subscription subscription) throws Commits.OutputsRefused {
        boolean idle = true;
        while (!isStopping()) {
            if (retryLetter()) {
                continue;
            }

            Event event;
            try {
                event = subscription.poll(idle ? IDLE_POLL : Duration.ZERO);
            } catch (ExpiredException e) {
                stayAtGap(mark(subscription), e);
                return;
            }

            if (event != null) {
                handle(event, mark(subscription), 0);
            } else if (!idle) {
                commits.add(mark(subscription), NO_OUTPUTS); // the position passes a gap only after its event
                commits.flush();
            }
            idle = event == null;
        }
        commits.flush();
    }

    private static Commits.Mark mark(Subscription subscription) {
        return new Commits.Mark(subscription.position(), subscription.seq());
    }

    /** Handles a dead letter, and reports whether there was one. */
    private boolean retryLetter() throws Commits.OutputsRefused {
        if (letters.isEmpty()) {
            return false;
        }
        commits.flush();
        Json retry = letters.remove();
        handle(Delivery.from(retry.object("input")), null, retry.number("letter"));
        return true;
    }

    /** Reports a gap, and waits. A skip ends the lease. */
    private void stayAtGap(Commits.Mark before, ExpiredException error) throws Commits.OutputsRefused {
        commits.add(before, NO_OUTPUTS);
        commits.flush();
        options.onFailure.accept(error.gap(), error);
        commits.send(commits.request().with("failed", before.seq() + 1).with("gap", true)
                .with("topic", error.gap().certain() ? error.gap().filter() : null)
                .with("reason", "retention has deleted messages before the group handled them"));

        while (!isStopping()) {
            retryLetter();
            scope.sleep(IDLE_POLL);
        }
    }

    /**
     * Tries an event until it succeeds, becomes a dead letter, or the lease stops. An event from the subscription has
     * the position after it. A dead letter has its ID instead.
     */
    private void handle(Event event, Commits.Mark after, long letter) throws Commits.OutputsRefused {
        long pause = FIRST_PAUSE_MILLIS;
        for (int attempt = 1;; attempt++) {
            Exception failure = attempt(event, after, letter, attempt);
            if (failure == null) {
                return;
            }

            // The message isn't to blame if the lease is lost, or if the handler has used a client that is closing.
            if (consumer.cluster.closing) {
                abort();
            }
            scope.checkOpen();

            commits.flush();
            options.onFailure.accept(event, failure);
            boolean givesUp = (options.deadLetter != null || letter != 0) && attempt >= options.attempts;
            if (givesUp && event instanceof Delivery message) {
                failure = commitAlone(after, letter, deadLetter(message, failure));
                if (failure == null) {
                    return;
                }
            }
            if (letter == 0) {
                report(event, reason(failure));
            }

            long millis = pause;
            if (scope.await(() -> stopping.await(millis, TimeUnit.MILLISECONDS))) {
                return;
            }
            pause = Math.min(2 * pause, LONGEST_PAUSE_MILLIS);
        }
    }

    /** Returns why the attempt has failed, or null. */
    private Exception attempt(Event event, Commits.Mark after, long letter, int attempt) throws Commits.OutputsRefused {
        boolean first = attempt == 1 && letter == 0;
        byte[] outputs;
        try {
            running = new RunningCall(event, first, System.nanoTime());
            outputs = scope.await(() -> call(event, attempt));
        } catch (Exception e) {
            return e;
        } finally {
            running = null;
            Thread.interrupted(); // a flag that the handler has left would end the next commit
        }

        if (first && after.seq() > oneByOneUntil) {
            commits.add(after, outputs);
            return null;
        }
        return commitAlone(after, letter, outputs);
    }

    /** Returns the cluster's reason if it refuses the outputs, or null. */
    private Exception commitAlone(Commits.Mark after, long letter, byte[] outputs) {
        try {
            if (letter == 0) {
                commits.commit(after, outputs);
            } else {
                commits.store(commits.request().with("letter", letter), outputs);
            }
            return null;
        } catch (Commits.OutputsRefused e) {
            return (Exception) e.getCause();
        }
    }

    /** Calls the program, and returns the outputs. Each names its input, so that it can't undo an erasure. */
    private byte[] call(Event event, int attempt) throws Exception {
        var lines = new ByteArrayOutputStream();
        if (event instanceof Delivery message) {
            List<Message> outputs = handler.handle(new Input(message, slot, token, attempt));
            for (Message output : Objects.requireNonNull(outputs, "the handler returned null: return List.of()")) {
                lines.writeBytes(Json.line(out -> {
                    output.write(out);
                    out.writeStringField("input_topic", message.topic());
                    out.writeNumberField("input_seq", message.seq());
                }));
            }
        } else if (event instanceof Deletion deletion && options.onDeleted != null) {
            options.onDeleted.accept(deletion);
        } else if (event instanceof Gap gap && options.onExpired != null) {
            options.onExpired.accept(gap);
        }
        return lines.toByteArray();
    }

    private static byte[] deadLetter(Delivery input, Exception failure) {
        var copy = new Message(input.topic(), input.payload(), input.headers(), OptionalLong.empty(), Optional.empty());
        return Json.line(out -> {
            copy.write(out);
            out.writeNumberField("input_seq", input.seq());
            out.writeStringField("failure", reason(failure));
        });
    }

    /** Tells operators what holds up the slot, so that they can skip it. */
    private void report(Event event, String reason) {
        if (event instanceof Delivery message) {
            commits.send(commits.request().with("failed", message.seq()).with("topic", message.topic())
                    .with("reason", reason));
        } else if (event instanceof Deletion deletion) { // the reason may name what was erased
            commits.send(commits.request().with("failed", deletion.seq())
                    .with("reason", "the member can't handle a deletion: see its log"));
        }
    }

    private static String reason(Exception failure) {
        String text = failure.toString();
        String start = text.substring(0, Math.min(text.length(), MAX_REASON_CHARS));
        return new String(start.getBytes(UTF_8), UTF_8); // replaces a character that the cut has split
    }
}
