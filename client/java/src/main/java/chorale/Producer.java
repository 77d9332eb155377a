package chorale;

import java.util.OptionalLong;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Numbers a publisher's messages, so that the cluster recognizes a retry. It sends one request at a time. See
 * raftfsm/DESIGN.md.
 */
final class Producer {
    private final Cluster cluster;
    private final Scope scope = new Scope("the publisher or its client was closed: to wait longer, call flush first");
    private final boolean named;
    private final long firstNumber; // 0 continues after the earlier publishers

    // Guarded by this.
    private String name;
    private long instance; // 0 until it is chosen. A producer without a name needs none at first.
    private boolean isOpen;
    private long number; // of the next message
    private long inherited = -1; // the last number of the earlier publishers, once it is known
    private ChoraleException failure; // that has ended the producer

    /** Without a name, the producer gets a random one. */
    Producer(Cluster cluster, String name, long firstNumber) {
        this.cluster = cluster;
        this.name = name;
        this.firstNumber = firstNumber;
        named = name != null;
        if (!named) {
            takeRandomName();
        } else if (!name.matches("[!-~]{1,255}")) {
            throw new InvalidException("a producer's name must have 1 to 255 printable ASCII characters and no spaces");
        }
    }

    /** Fences all earlier instances, unless that is done. Returns the last number of the earlier publishers. */
    synchronized long open() {
        if (failure != null) {
            throw failure;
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

    /** Returns a response that has a line for each of the outcomes. Throws if the request failed as a whole. */
    synchronized Response send(byte[] body, int outcomes, boolean atomic) {
        try {
            open();
            return submit(body, outcomes, atomic);
        } catch (ProducerException e) {
            if (named) {
                failure = e;
                throw e;
            }

            // The cluster forgets a producer that is idle for long. A gap means more: it has lost earlier messages.
            takeRandomName();
            if (e.code().equals("NUMBER_GAP")) {
                throw e;
            }
            return submit(body, outcomes, atomic);
        }
    }

    /** Ends the request in flight, and makes all later ones fail. */
    void abort() {
        scope.close();
    }

    private Json ask(Request request) {
        return cluster.call(request, scope).result();
    }

    private Response submit(byte[] body, int outcomes, boolean atomic) {
        var request = new Request("POST", atomic ? "messages?atomic=true" : "messages");
        request.headers.put("Chorale-Producer", name);
        request.headers.put("Chorale-Instance", instance);
        request.headers.put("Chorale-Number", number);
        request.body = body;
        request.lines = outcomes;

        try {
            Response response = cluster.call(request, scope);
            OptionalLong next = response.headers.firstValueAsLong("Chorale-Next-Number");
            if (next.isEmpty()) {
                response.result(); // throws a refusal, which has used no number
                request.unanswered = true;
                throw new ViolationException("the response lacks Chorale-Next-Number: let your proxy pass it on");
            }
            number = next.getAsLong();
            return response;
        } catch (RuntimeException | Error e) {
            if (!request.unanswered) {
                throw e;
            }

            // An attempt may still be on its way. Once the next instance is open, the cluster refuses it.
            instance++;
            if (e instanceof ChoraleException refusal && refusal.isAboutMessage() && fenceFindsNothingStored()) {
                throw e;
            }
            abandonRequest();
            throw new UncertainException("the messages may or may not be stored: " + e.getMessage()).causedBy(e);
        }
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

    private void abandonRequest() {
        isOpen = false;
        if (firstNumber > 0) { // the program relies on the number of each message
            failure = new ClosedException("the outcome of number " + number
                    + " is unknown: create a publisher with that first number, and publish the same messages again");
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
