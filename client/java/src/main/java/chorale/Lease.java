package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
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

    private record RunningCall(Event event, boolean firstAttempt, long since) {}

    /** Says that the lease has stopped while a message was failing, or waiting for the end of a pause. */
    private static final class Stopped extends Exception {
        private static final long serialVersionUID = 1;
    }

    final int slot;
    final long token;
    private final GroupMember consumer;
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

    Lease(GroupMember consumer, Handler handler, Json leased, Scope scope) {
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

    /** Waits for the end, and aborts a handler or a commit after its deadline. Returns false if it was a commit. */
    boolean awaitEnd(long handlerDeadline, long commitDeadline) throws InterruptedException {
        while (isActive()) {
            boolean handling = running != null;
            if (System.nanoTime() - (handling ? handlerDeadline : commitDeadline) > 0) {
                abort();
                return handling;
            }
            ended.await(IDLE_POLL.toNanos(), TimeUnit.NANOSECONDS);
        }
        return true;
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
                boolean committed = commits.flush() == null; // the worker gets the same refusal at its next commit
                if (committed && call == running && System.nanoTime() - call.since() > SLOW_NANOS) {
                    report(call.event(), "the handler hasn't returned yet");
                }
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

        try (ResumingSubscription subscription = subscribe()) {
            consume(subscription);
        } catch (Stopped e) {
            // Everything before that message is committed, and the next owner continues there.
        }
        if (!consumer.isStopping()) { // otherwise, leaving the group frees all slots
            commits.send(commits.request().with("release", true));
        }
    }

    private ResumingSubscription subscribe() {
        var selection = new SubscribeOptions().name(options.group).set("group", options.group)
                .set("filter", leased.list("filters", String.class)).set("allow_gaps", options.onExpired != null);
        for (String name : List.of("slot", "slots", "key_levels", "lease")) {
            selection.set(name, leased.number(name));
        }
        var subscription = new ResumingSubscription(consumer.cluster, scope, selection);
        return subscription.resume(leased.text("position"), leased.number("seq"));
    }

    /** Handles events until the lease stops. It commits whenever that is due, and at the end. */
    private void consume(ResumingSubscription subscription) throws Stopped {
        boolean idle = true;
        while (!isStopping()) {
            if (retryLetter()) {
                continue;
            }

            Event event;
            try {
                event = subscription.poll(idle ? IDLE_POLL : Duration.ZERO);
            } catch (ExpiredException e) {
                stayAtGap(subscription.returned(), e);
                return;
            }

            if (event != null) {
                handle(event, subscription.returned(), 0);
            } else if (!idle) {
                // The position passes a gap only after its event.
                commits.add(Commits.Step.upTo(subscription.returned()));
            }

            idle = event == null;
            if (commits.isDue(idle)) {
                commit();
            }
        }
        commit();
    }

    /** Handles a dead letter, and reports whether there was one. */
    private boolean retryLetter() throws Stopped {
        if (letters.isEmpty()) {
            return false;
        }
        commit();
        Json retry = letters.remove();
        handle(Delivery.from(retry.object("input")), null, retry.number("letter"));
        return true;
    }

    /** Reports a gap, and waits. A skip ends the lease. */
    private void stayAtGap(Mark before, ExpiredException error) throws Stopped {
        commits.add(Commits.Step.upTo(before));
        commit();
        failed(error.gap(), error);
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
    private void handle(Event event, Mark after, long letter) throws Stopped {
        Streak streak = null; // until the first failure
        for (int attempt = 1;; attempt++) {
            awaitResume();
            Input input = event instanceof Delivery message ? new Input(message, slot, token, attempt, letter) : null;
            boolean first = attempt == 1 && letter == 0;
            Throwable failure = attempt(event, input, after, first);
            if (failure == null) {
                if (!first) { // the commit closes a dead letter, or clears a reported failure
                    commit();
                }
                return;
            }

            // The message isn't to blame if the lease is lost, or if the handler has used a client that is closing.
            if (consumer.cluster.closing) {
                abort();
            }
            scope.checkOpen();

            commit();
            streak = Objects.requireNonNullElseGet(streak, () -> new Streak(consumer, System::nanoTime));
            boolean givesUp = input != null && streak.givesUp(input.letter() != 0, attempt, failure);
            failed(event, failure);
            if (givesUp) {
                commits.add(new Commits.Step(input, after, deadLetter(input.message(), failure), true));
                commit();
                return;
            }

            if (letter == 0) {
                report(event, reason(failure));
            }
            pauseAfter(attempt);
        }
    }

    /** Waits while the consumer is paused, with everything committed. */
    private void awaitResume() throws Stopped {
        while (consumer.paused()) {
            commit();
            sleep(IDLE_POLL.toMillis());
        }
    }

    private void failed(Event event, Throwable failure) {
        consumer.failures.increment();
        options.onFailure.accept(event instanceof Delivery message ? message.copy() : event, failure);
    }

    /** Calls the program, and adds the result to the next commit. Returns what the program has thrown, or null. */
    private Throwable attempt(Event event, Input input, Mark after, boolean first) {
        byte[] outputs;
        try {
            running = new RunningCall(event, first, System.nanoTime());
            outputs = scope.await(() -> call(event, input));
        } catch (Throwable e) { // one message can cause an Error, such as a stack overflow in a regular expression
            return e;
        } finally {
            running = null;
            Thread.interrupted(); // a flag that the handler has left would end the next commit
        }

        commits.add(new Commits.Step(input, after, outputs, false));
        if (input != null) {
            consumer.handled.increment();
        }
        return null;
    }

    /** Commits all that was handled. A message whose outputs are refused holds up the later ones. */
    private void commit() throws Stopped {
        for (Commits.Refusal refusal = commits.flush(); refusal != null; refusal = commits.flush()) {
            repeatCommit(refusal.step(), refusal.error());
        }
    }

    /** Repeats a refused commit until it succeeds, or the message becomes a dead letter. It calls no handler. */
    private void repeatCommit(Commits.Step step, ChoraleException error) throws Stopped {
        Input input = step.input();
        var streak = new Streak(consumer, System::nanoTime);
        for (int attempt = input.attempt(); error != null; attempt++) {
            failed(input.message(), error);
            boolean becomesLetter = !step.givenUp() && streak.givesUp(input.letter() != 0, attempt, error);
            if (becomesLetter && commits.retry(step, deadLetter(input.message(), error)) == null) {
                return;
            }

            if (input.letter() == 0) {
                report(input.message(), "the outputs were refused: " + reason(error));
            }
            pauseAfter(attempt);
            error = commits.retry(step, null);
        }
    }

    private void pauseAfter(int attempt) throws Stopped {
        sleep(Math.min(FIRST_PAUSE_MILLIS << Math.min(attempt - 1, 10), LONGEST_PAUSE_MILLIS));
    }

    private void sleep(long millis) throws Stopped {
        if (scope.await(() -> stopping.await(millis, TimeUnit.MILLISECONDS))) {
            throw new Stopped();
        }
    }

    /** Calls the program, and returns the outputs. */
    private byte[] call(Event event, Input input) throws Exception {
        if (event instanceof Delivery message) {
            // The handler may change its input, but the next attempt and the dead letter need the stored message.
            var copy = new Input(message.copy(), slot, token, input.attempt(), input.letter());
            List<Message> outputs = handler.handle(copy);
            Objects.requireNonNull(outputs, "the handler returned null: return List.of()");
            return Body.outputs(outputs, message);
        } else if (event instanceof Deletion deletion && options.onDeleted != null) {
            options.onDeleted.accept(deletion);
        } else if (event instanceof Gap gap && options.onExpired != null) {
            options.onExpired.accept(gap);
        }
        return Body.NONE;
    }

    private static byte[] deadLetter(Delivery input, Throwable failure) {
        return Body.deadLetter(input, reason(failure));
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

    private static String reason(Throwable failure) {
        String text;
        try {
            text = Objects.requireNonNull(failure.toString());
        } catch (RuntimeException | StackOverflowError e) { // toString is the program's code, too
            text = failure.getClass().getName();
        }

        String start = text.substring(0, Math.min(text.length(), MAX_REASON_CHARS));
        return new String(start.getBytes(UTF_8), UTF_8); // replaces a character that the cut has split
    }
}
