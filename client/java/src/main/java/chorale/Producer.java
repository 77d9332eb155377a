package chorale;

import java.util.List;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Numbers a publisher's messages, so that the cluster recognizes a retry. It sends one request at a time. See
 * raftfsm/DESIGN.md.
 */
final class Producer {
    final Cluster cluster;
    final boolean named;
    private final Scope scope = new Scope("the publisher or its client was closed: to wait longer, call flush first");
    private final long firstNumber; // 0 continues after the earlier publishers

    // Guarded by this.
    private String name;
    private long instance; // 0 until it is chosen. A producer without a name needs none at first.
    private boolean isOpen;
    private long number; // of the next message
    private long inherited = -1; // the last number of the earlier publishers, once it is known
    private boolean interrupted; // an interrupt has left the last request unanswered, so the next one repeats it
    private volatile ChoraleException failure; // that has ended the producer

    /** Without a name, the producer gets a random one. */
    Producer(Cluster cluster, String name, long firstNumber) {
        this.cluster = cluster;
        this.name = name;
        this.firstNumber = firstNumber;
        named = name != null;
        if (named && !name.matches("[!-~]{1,255}")) {
            throw new InvalidException("a producer's name must have 1 to 255 printable ASCII characters and no spaces");
        }
    }

    /** Fences all earlier instances, unless that is done. Returns the last number of the earlier publishers. */
    synchronized long open() {
        if (failure != null) {
            throw failure;
        }
        if (name == null) { // only now, because a secure random number slows the start of a program that only reads
            takeRandomName();
        }
        if (isOpen) {
            return inherited;
        }

        if (instance == 0) {
            long current = ask(new Request("GET", "producers/").with("name", name)).number("instance");
            instance = current + ThreadLocalRandom.current().nextLong(1 << 10, 1 << 20);
        }
        long last = fence();

        isOpen = true;
        number = firstNumber > 0 ? firstNumber : last + 1;
        if (inherited < 0) {
            inherited = last;
        }
        return inherited;
    }

    /**
     * Sends atomic batches, and returns their outcomes, each of which has a count of batches. Throws if the request
     * failed as a whole.
     */
    synchronized List<Json> send(byte[] body, int batches) {
        try {
            open();
            return submit(body, batches);
        } catch (ProducerException e) {
            if (named) {
                throw e;
            }

            // The cluster forgets a producer that is idle for long. A gap means more: it has lost earlier messages.
            takeRandomName();
            if (e.code().equals("NUMBER_GAP")) {
                throw e;
            }
            return submit(body, batches);
        }
    }

    /**
     * Reports whether the next request must be the same as the last one, which an interrupt has ended. That is so if it
     * was left unanswered, or if its messages must keep their numbers.
     */
    synchronized boolean needsRepeat() {
        return interrupted || named;
    }

    /** Returns the error that has ended the producer, or null. It doesn't wait for a request. */
    ChoraleException failure() {
        return failure;
    }

    /** Ends a named producer, because a message that it was given has taken no number, or may have taken none. */
    synchronized void endIfNamed(Throwable cause) {
        if (named && failure == null) {
            failure = cause instanceof ProducerException refusal ? refusal : endedAt(cause);
        }
    }

    /** Returns the error for the calls that follow a message without a number. */
    static ChoraleException endedAt(Throwable cause) {
        return new ClosedException("the publisher has ended at an earlier message, whose number no other may take: "
                + cause.getMessage() + ". Create a new publisher, and continue after the result of its open()")
                .causedBy(cause);
    }

    /** Ends the request in flight, and makes all later ones fail. */
    void abort() {
        scope.close();
    }

    private Json ask(Request request) {
        return cluster.call(request, scope).result();
    }

    private List<Json> submit(byte[] body, int batches) {
        var request = new Request("POST", "messages").withMessages(body);
        request.headers.put("Chorale-Producer", name);
        request.headers.put("Chorale-Instance", instance);
        request.headers.put("Chorale-Number", number);
        request.isAnsweredBy = answer -> countBatches(answer) == batches;
        request.unanswered = interrupted;
        interrupted = false;

        try {
            Response response = cluster.call(request, scope);
            String next = response.header("Chorale-Next-Number");
            if (next == null) {
                response.result(); // throws a refusal, which has used no number
                request.unanswered = true;
                throw new ViolationException("the response lacks Chorale-Next-Number: let your proxy pass it on");
            }
            number = Long.parseLong(next);
            return response.result().list("outcomes", Json.class);
        } catch (InterruptException e) {
            interrupted = request.unanswered;
            throw e;
        } catch (RuntimeException | Error e) {
            if (!request.unanswered) {
                throw e;
            }

            // An attempt may still be on its way. Once the next instance is open, the cluster refuses it.
            instance++;
            if (e instanceof ChoraleException refusal && refusal.isAboutMessage() && fenceFindsNothingStored()) {
                throw e;
            }
            isOpen = false;
            throw new UncertainException("the messages may or may not be stored: " + e.getMessage()).causedBy(e);
        }
    }

    private static long countBatches(Json answer) {
        long count = 0;
        for (Json outcome : answer.list("outcomes", Json.class)) {
            count += outcome.number("count");
        }
        return count;
    }

    /** Opens the instance, and returns the producer's last number. No earlier instance can change that any more. */
    private long fence() {
        var request = new Request("POST", "producers/").with("name", name).with("instance", instance);
        return ask(request).number("last_number");
    }

    /** That a node refuses a retry proves nothing about the first attempt, because rights and limits can change. */
    private boolean fenceFindsNothingStored() {
        try {
            return fence() == number - 1;
        } catch (ChoraleException e) {
            return false;
        }
    }

    private void takeRandomName() {
        name = UUID.randomUUID().toString();
        instance = 0;
        isOpen = true;
        number = 1;
        inherited = 0;
    }
}
