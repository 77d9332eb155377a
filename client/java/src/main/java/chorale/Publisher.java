package chorale;

import java.io.ByteArrayOutputStream;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * Stores messages exactly once, in the order of the calls. It is safe for concurrent use.
 *
 * <p>It has one request in flight. Messages that arrive meanwhile go into the next one, so use {@link #publishAsync}
 * for throughput. A message that the cluster refuses fails alone. If the client gives up in an outage, the messages
 * that are waiting can fail, too.
 */
public final class Publisher implements AutoCloseable {
    private static final int BATCH_BYTES = 1 << 20;
    private static final int BUFFER_BYTES = 8 << 20;
    private static final int ENTRY_BYTES = 128; // about the memory of an entry, apart from its lines

    /** A message or an atomic batch. */
    private static final class Entry {
        final byte[] lines;
        final boolean atomic;
        final CompletableFuture<Ack> future; // null if the caller waits for done

        // One of ack and failure is set before done.
        final CountDownLatch done = new CountDownLatch(1);
        Ack ack;
        RuntimeException failure;

        Entry(byte[] lines, boolean atomic, CompletableFuture<Ack> future) {
            this.lines = lines;
            this.atomic = atomic;
            this.future = future;
        }

        /** An entry that is larger than the buffer takes all of it. */
        int weight() {
            return Math.min(lines.length + ENTRY_BYTES, BUFFER_BYTES);
        }
    }

    private final Producer producer;
    private final Semaphore room = new Semaphore(BUFFER_BYTES, true);

    private final ExecutorService sender = singleThread(task -> Scope.daemon("publisher", task));
    /** Completes the futures, and so runs the program's callbacks. */
    private final ExecutorService callbacks = singleThread(this::newCallbackThread);
    private volatile Thread callbackThread;

    // Guarded by queue. If the queue has entries, sending is true.
    private final Deque<Entry> queue = new ArrayDeque<>();
    private boolean sending;
    private boolean closed;
    private CountDownLatch lastDone = new CountDownLatch(0); // of the newest entry

    Publisher(Producer producer) {
        this.producer = producer;
    }

    /**
     * Takes over the producer now, instead of at the first publish. Returns the last number that earlier publishers
     * have used, or 0. Each message or atomic batch that is stored uses one number. One that fails may use none.
     */
    public long open() {
        return producer.open();
    }

    /**
     * Stores a message, and waits until it is on the disks of a majority.
     *
     * @throws ConditionException if its condition fails
     * @throws UncertainException if the client gives up without an answer
     * @throws InterruptException if the thread is interrupted. The message may still be stored, in its order.
     */
    public Ack publish(Message message) {
        return store(new Entry(Json.line(message::write), false, null));
    }

    /**
     * Like {@link #publish}, but waits only while 8 MiB of earlier messages have no outcome yet. The future has the
     * errors. Canceling it doesn't withdraw the message.
     *
     * <p>One thread completes the futures in order, and runs their callbacks. A slow callback delays later futures, but
     * not their messages. A callback can call all methods of the publisher. It must not wait for a later future, which
     * would never complete: use {@link #publish} or {@code thenCompose} instead.
     */
    public CompletableFuture<Ack> publishAsync(Message message) {
        return start(() -> Json.line(message::write), false);
    }

    /** Like {@link #publish}, but stores all messages or none. They get consecutive seqs, and the ack has the first. */
    public Ack publishAtomic(List<Message> messages) {
        return store(new Entry(encode(messages), true, null));
    }

    /** Combines {@link #publishAtomic} and {@link #publishAsync}. */
    public CompletableFuture<Ack> publishAtomicAsync(List<Message> messages) {
        return start(() -> encode(messages), true);
    }

    /**
     * Waits until all earlier messages have an outcome. Unless a callback calls it, it also waits for their futures and
     * callbacks. It doesn't throw their errors.
     */
    public void flush() {
        CountDownLatch done;
        synchronized (queue) {
            done = lastDone;
        }

        try {
            done.await();
            if (Thread.currentThread() != callbackThread) {
                callbacks.submit(() -> { }).get();
            }
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        } catch (ExecutionException e) {
            throw new AssertionError(e);
        }
    }

    /** Refuses further messages, and calls {@link #flush}. */
    @Override
    public void close() {
        synchronized (queue) {
            closed = true;
        }
        flush();
    }

    /** Returns an executor whose thread ends when it is idle, so it needs no shutdown. */
    private static ExecutorService singleThread(ThreadFactory factory) {
        return new ThreadPoolExecutor(0, 1, 1, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), factory);
    }

    private Thread newCallbackThread(Runnable task) {
        callbackThread = Scope.daemon("callbacks", task);
        return callbackThread;
    }

    private static byte[] encode(List<Message> messages) {
        if (messages.isEmpty()) {
            throw new InvalidException("the batch is empty: pass at least one message");
        }
        var lines = new ByteArrayOutputStream();
        messages.forEach(message -> lines.writeBytes(Json.line(message::write)));
        return lines.toByteArray();
    }

    private CompletableFuture<Ack> start(Supplier<byte[]> lines, boolean atomic) {
        try {
            return enqueue(new Entry(lines.get(), atomic, new CompletableFuture<>())).future;
        } catch (InvalidException | ClosedException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    /** Waits for an entry's outcome. If the publisher is idle, the caller sends it, which saves two thread switches. */
    private Ack store(Entry entry) {
        if (tryStartSending(entry)) {
            try {
                send(List.of(entry));
            } finally {
                entry.done.countDown();
                handOver();
            }
        } else {
            try {
                enqueue(entry).done.await();
            } catch (InterruptedException e) {
                throw Scope.interrupted();
            }
        }

        if (entry.failure != null) {
            throw entry.failure.getCause() instanceof InterruptException interrupt ? interrupt : entry.failure;
        }
        return entry.ack;
    }

    private boolean tryStartSending(Entry entry) {
        synchronized (queue) {
            if (sending || closed) {
                return false;
            }
            sending = true;
            lastDone = entry.done;
            return true;
        }
    }

    /** Leaves the entries that have arrived meanwhile to the sender. */
    private void handOver() {
        synchronized (queue) {
            sending = !queue.isEmpty();
            if (sending) {
                sender.execute(this::drain);
            }
        }
    }

    private Entry enqueue(Entry entry) {
        try {
            room.acquire(entry.weight());
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        }

        synchronized (queue) {
            if (closed) {
                room.release(entry.weight());
                throw new ClosedException("the publisher or its client is closed: create another one");
            }
            queue.add(entry);
            lastDone = entry.done;
            if (!sending) {
                sending = true;
                sender.execute(this::drain);
            }
        }
        return entry;
    }

    private void drain() {
        for (List<Entry> batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
            try {
                send(batch);
            } catch (RuntimeException | Error e) { // such as an Error from the token function: no caller may hang
                giveUp(batch, e);
            }
            finish(batch);
        }
    }

    /** Takes the entries for one request. An atomic batch needs its own. */
    private List<Entry> nextBatch() {
        synchronized (queue) {
            List<Entry> batch = new ArrayList<>();
            int bytes = 0;
            while (!queue.isEmpty()) {
                bytes += queue.peek().weight();
                if (!batch.isEmpty() && (bytes > BATCH_BYTES || batch.get(0).atomic || queue.peek().atomic)) {
                    break;
                }
                batch.add(queue.remove());
            }
            sending = !batch.isEmpty();
            return batch;
        }
    }

    /** Gives each entry an outcome. Throws if it has waited in vain, as later entries would, too. */
    private void send(List<Entry> batch) {
        var body = new ByteArrayOutputStream();
        batch.forEach(entry -> body.writeBytes(entry.lines));

        Response response;
        try {
            response = producer.send(body.toByteArray(), batch.size(), batch.get(0).atomic);
        } catch (ChoraleException e) {
            // A node refuses a whole request for one bad message. Halving finds that message, and keeps the order.
            if (e.isAboutMessage() && batch.size() > 1) {
                send(batch.subList(0, batch.size() / 2));
                send(batch.subList(batch.size() / 2, batch.size()));
                return;
            }
            batch.forEach(entry -> entry.failure = e);
            Throwable cause = e instanceof UncertainException ? e.getCause() : e;
            if (cause instanceof UnavailableException || cause instanceof QuotaException) {
                throw e;
            }
            return;
        }

        for (int i = 0; i < batch.size(); i++) {
            Json outcome = response.lines.get(i);
            if (outcome.has("code")) {
                batch.get(i).failure = ChoraleException.from(response.status, outcome);
            } else {
                batch.get(i).ack = new Ack(outcome.number("seq"), outcome.flag("duplicate"));
            }
        }
    }

    /** Moves the queue into the batch, and fails what has no outcome. Otherwise, each batch would wait as long. */
    private void giveUp(List<Entry> batch, Throwable why) {
        synchronized (queue) {
            batch.addAll(queue);
            queue.clear();
        }

        // Only the messages that were sent are uncertain.
        Throwable cause = why instanceof UncertainException ? why.getCause() : why;
        ChoraleException failure = cause instanceof ChoraleException known
                ? known
                : new UncertainException("the publisher has failed: " + cause).causedBy(cause);
        for (Entry entry : batch) {
            if (entry.ack == null && entry.failure == null) {
                entry.failure = failure;
            }
        }
    }

    private void finish(List<Entry> batch) {
        int weight = 0;
        for (Entry entry : batch) {
            weight += entry.weight();
            CompletableFuture<Ack> future = entry.future; // the tasks must not keep the entry's lines in memory
            Ack ack = entry.ack;
            RuntimeException failure = entry.failure;
            if (future != null && failure == null) {
                callbacks.execute(() -> future.complete(ack));
            } else if (future != null) {
                callbacks.execute(() -> future.completeExceptionally(failure));
            }
            entry.done.countDown();
        }
        room.release(weight);
    }
}
