package chorale;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests publishers against a scripted node. */
@Timeout(180)
class PublisherTest {
    private static final Message MESSAGE = Message.of("t", "x");

    private final ScriptedNode node = new ScriptedNode();
    private final Client client = Client.dial(node.options());
    private final Publisher publisher = client.publisher();

    @AfterEach
    void stop() {
        client.close();
        node.close();
    }

    @Test
    void batchesWhatArrivesDuringARequest() throws Exception {
        publisher.publishAsync(MESSAGE);
        var first = node.take();
        publisher.publishAsync(MESSAGE);
        publisher.publishAsync(MESSAGE);
        publisher.publishAtomicAsync(List.of(MESSAGE, MESSAGE));
        var last = publisher.publishAsync(MESSAGE);
        first.store();

        var second = node.take();
        assertEquals(List.of(1, 1, 2, 1), second.batches());
        second.store();
        publisher.close();
        assertEquals(new Ack(6, false), last.getNow(null));
        assertEquals(6, client.stats().published());
        assertThrows(ClosedException.class, () -> publisher.publish(MESSAGE));
    }

    @Test
    void aFullBufferBlocks() throws Exception {
        var accepted = new AtomicInteger();
        var flood = Background.start(() -> {
            for (; accepted.get() < 12; accepted.incrementAndGet()) {
                publisher.publishAsync(Message.of("t", new byte[1 << 20]));
            }
            return publisher.publish(MESSAGE);
        });
        flood.awaitBlocked();
        assertTrue(accepted.get() <= 8, accepted + " MiB are buffered");

        node.serve(ScriptedNode.Exchange::store);
        assertEquals(13, flood.get().seq());
    }

    @Test
    void aCallbackCanWaitForThePublisher() throws Exception {
        var first = publisher.publishAsync(MESSAGE);
        publisher.publishAsync(MESSAGE);
        var nested = first.thenCompose(ack -> {
            publisher.publish(MESSAGE);
            publisher.flush();
            return publisher.publishAsync(MESSAGE);
        });

        node.serve(ScriptedNode.Exchange::store);
        assertEquals(4, nested.get().seq());
    }

    @Test
    void callbacksRunInOrderEvenIfOneWaits() throws Exception {
        List<Long> seqs = new CopyOnWriteArrayList<>();
        for (long millis : List.of(300L, 0L)) {
            publisher.publishAsync(MESSAGE).thenAccept(ack -> {
                new CompletableFuture<>().completeOnTimeout(null, millis, TimeUnit.MILLISECONDS).join();
                seqs.add(ack.seq());
            });
        }

        node.serve(ScriptedNode.Exchange::store);
        publisher.flush();
        assertEquals(List.of(1L, 2L), seqs);
    }

    @Test
    void aBadMessageFailsAloneAfterAFailover() throws Exception {
        publisher.publishAsync(MESSAGE);
        var first = node.take();
        var bad = publisher.publishAsync(MESSAGE);
        var good = publisher.publishAsync(MESSAGE);
        first.store();

        refuseARetry(node.take(), 1);
        node.take().reply(403, "{'code':'DENIED'}");
        node.take().store();
        Background.assertFails(DeniedException.class, bad);
        assertEquals(2, good.get().seq());
    }

    @Test
    void aRefusedRetryIsUncertainIfItsNumberIsUsed() throws Exception {
        var sent = publisher.publishAsync(MESSAGE);
        var first = node.take();
        var queued = publisher.publishAsync(MESSAGE);

        refuseARetry(first, 1);
        Background.assertFails(UncertainException.class, sent);
        node.take().reply(200, "{'last_number':1}");
        node.take().store();
        assertEquals(2, queued.get().seq());
    }

    /** Leaves a publish without an outcome, refuses its retry, and answers the request that fences it. */
    private void refuseARetry(ScriptedNode.Exchange publish, long lastNumber) throws Exception {
        publish.reply(504, "{'code':'UNKNOWN_OUTCOME'}");
        node.take().reply(403, "{'code':'DENIED'}");
        var fence = node.take();
        assertTrue(fence.target().endsWith("&instance=1"), fence.target());
        fence.reply(200, "{'last_number':" + lastNumber + "}");
    }

    @Test
    void fencesAnUncertainRequestBeforeTheNext() throws Exception {
        try (Client impatient = Client.dial(node.options().connectTimeout(Duration.ofNanos(1)))) {
            Publisher own = impatient.publisher();
            var sent = own.publishAsync(MESSAGE);
            var request = node.take();
            var queued = own.publishAsync(MESSAGE);
            request.http().close();
            Background.assertFails(UncertainException.class, sent);
            Background.assertFails(UnavailableException.class, queued);

            var later = own.publishAsync(MESSAGE);
            var open = node.take();
            assertEquals("/v1/producers/?name=" + request.header("Chorale-Producer") + "&instance=1", open.target());
            open.reply(200, "{'instance':1,'last_number':9007199254740992}");
            var next = node.take();
            assertEquals("1", next.header("Chorale-Instance"));
            next.store();
            assertEquals((1L << 53) + 1, later.get().seq());
        }
    }

    @Test
    void anInterruptFailsOnlyItsOwnCaller() throws Exception {
        Publisher numbered = client.publisher("p"); // it can't continue after an unknown outcome
        var interrupted = Background.start(() -> numbered.publish(MESSAGE));
        node.take().reply(200, "{}");
        node.take().reply(200, "{}");
        var first = node.take();
        var other = numbered.publishAsync(MESSAGE);
        interrupted.thread().interrupt();
        Background.assertFails(InterruptException.class, interrupted.future());

        var repeat = node.take();
        assertEquals(first.header("Chorale-Number"), repeat.header("Chorale-Number"));
        assertArrayEquals(first.body(), repeat.body());
        repeat.store();
        node.take().store();
        assertEquals(2, other.get().seq());
    }

    @Test
    void aTimeoutWithdrawsWhatWasNotSent() throws Exception {
        var sent = client.publishAsync(MESSAGE);
        var first = node.take();
        Client hasty = client.withTimeout(Duration.ofMillis(1));
        assertThrows(UnavailableException.class, () -> hasty.publish(MESSAGE));
        assertThrows(UnavailableException.class, () -> hasty.publishMany(List.of(MESSAGE, MESSAGE)));
        Background.assertFails(UnavailableException.class, hasty.publishAsync(MESSAGE));
        assertThrows(UncertainException.class, hasty::flush);

        var next = client.publishAsync(MESSAGE);
        first.store();
        node.take().store();
        assertEquals(List.of(1L, 2L), List.of(sent.get().seq(), next.get().seq()));
    }

    @Test
    void aTimeoutKeepsTheNumbersOfANamedProducer() throws Exception {
        Publisher named = client.withTimeout(Duration.ofMillis(1)).publisher("p");
        for (int row = 1; row <= 3; row++) { // the node doesn't answer yet, so at least the last two are still queued
            var timedOut = named.publishAsync(Message.of("t", new byte[600_000]));
            Background.assertFails(UncertainException.class, timedOut);
        }

        node.take().reply(200, "{}");
        node.take().reply(200, "{}");
        for (int row = 1; row <= 3; row++) {
            var request = node.take();
            assertEquals(Integer.toString(row), request.header("Chorale-Number"));
            request.store();
        }
    }

    /** Returns a publisher whose producer is open, and has no messages yet. */
    private Publisher openNamed(Client of) throws Exception {
        Publisher named = of.publisher("p");
        var opening = Background.start(named::open);
        node.take().reply(200, "{}");
        node.take().reply(200, "{}");
        opening.get();
        return named;
    }

    private static void assertEnded(Publisher named, Class<? extends Throwable> cause) {
        assertInstanceOf(cause, assertThrows(ClosedException.class, () -> named.publish(MESSAGE)).getCause());
        assertInstanceOf(cause, Background.assertFails(ClosedException.class, named.publishAsync(MESSAGE)).getCause());
        assertThrows(ClosedException.class, named::open);
    }

    @Test
    void aNamedPublisherEndsAtAMessageThatItDoesNotAccept() throws Exception {
        Message bad = Message.of("\ud800", "");
        List<Consumer<Publisher>> ways = List.of(p -> p.publish(bad), p -> p.publishAsync(bad).join(),
                p -> p.publishMany(List.of(MESSAGE, bad)), p -> p.publishAtomic(List.of()), p -> p.publish(null), p -> {
                    Thread.currentThread().interrupt();
                    p.publishAsync(MESSAGE);
                });

        for (var way : ways) {
            Publisher named = openNamed(client);
            var earlier = named.publishAsync(MESSAGE);
            Throwable error = assertThrows(RuntimeException.class, () -> way.accept(named));
            Thread.interrupted();

            node.take().store();
            assertEquals(1, earlier.get().seq());
            assertEnded(named, (error instanceof CompletionException ? error.getCause() : error).getClass());
            assertThrows(ClosedException.class, named::flush);
            assertThrows(ClosedException.class, named::close);
        }
    }

    @Test
    void aNamedPublisherEndsIfACallTimesOutAtAFullBuffer() throws Exception {
        Publisher named = client.withTimeout(Duration.ofMillis(1)).publisher("p");
        Background.assertFails(UncertainException.class, named.publishAsync(Message.of("t", new byte[8 << 20])));
        assertThrows(UnavailableException.class, () -> named.publish(MESSAGE));
        assertEnded(named, UnavailableException.class);
        node.serve(request -> request.reply(403, "{'code':'DENIED'}")); // so that closing needn't wait
    }

    @Test
    void aNamedPublisherEndsAtAMessageThatANodeRefuses() throws Exception {
        Publisher named = openNamed(client);
        named.publishAsync(MESSAGE);
        var first = node.take();
        var calls = Stream.generate(() -> named.publishAsync(MESSAGE)).limit(4).toList();
        first.store();

        node.take().reply(413, "{'code':'TOO_LARGE'}"); // all four
        node.take().reply(413, "{'code':'TOO_LARGE'}"); // the first two
        node.take().store();
        node.take().reply(413, "{'code':'TOO_LARGE'}");
        node.serve(ScriptedNode.Exchange::store);

        assertEquals(2, calls.get(0).get().seq());
        Background.assertFails(InvalidException.class, calls.get(1));
        Background.assertFails(ClosedException.class, calls.get(2));
        Background.assertFails(ClosedException.class, calls.get(3));
        assertEnded(named, InvalidException.class);
        assertThrows(ClosedException.class, named::flush);
        assertThrows(ClosedException.class, named::close);
    }

    @Test
    void flushAndCloseReportARefusalThatHasTakenANumber() throws Exception {
        for (String code : List.of("CONDITION_FAILED", "STORAGE_FULL", "TOO_MANY_TOPICS", "OUTCOME_FORGOTTEN")) {
            Publisher named = openNamed(client);
            for (Runnable finish : List.<Runnable>of(named::flush, named::close)) {
                named.publishAsync(MESSAGE);
                node.take().refuseWithNumber(code);
                if (!code.equals("CONDITION_FAILED")) {
                    assertThrows(ChoraleException.class, finish::run);
                }
                finish.run();
            }
        }
    }

    @Test
    void closeDoesNotRepeatTheErrorOfABlockingCall() {
        Publisher named = client.publisher("p");
        assertThrows(InvalidException.class, () -> named.publishAtomic(List.of()));
        assertThrows(ClosedException.class, named::flush);
        named.close();
    }

    @Test
    void aNamedPublisherEndsIfTheClientGivesUp() throws Exception {
        var status = new AtomicInteger();
        node.serve(request -> {
            if (!request.target().contains("messages")) {
                request.reply(200, "{}");
            } else if (status.get() == 201) {
                request.store();
            } else {
                request.reply(status.get(), "{'code':'SOME_FAILURE'}");
            }
        });

        try (Client impatient = Client.dial(node.options().giveUpAfter(Duration.ofMillis(200)))) {
            for (int failing : List.of(429, 503, 504)) {
                Publisher blocking = impatient.publisher("p");
                Publisher async = impatient.publisher("q");
                status.set(failing);
                var thrown = assertThrows(ChoraleException.class, () -> blocking.publish(MESSAGE));
                var failed = Background.assertFails(ChoraleException.class, async.publishAsync(MESSAGE));

                status.set(201);
                assertEnded(blocking, thrown.getClass());
                assertEnded(async, failed.getClass());
            }
        }
    }

    @Test
    void anInterruptKeepsTheNumberOfAMessageThatWasNotSentYet() throws Exception {
        Publisher named = client.publisher("p");
        var interrupted = Background.start(() -> named.publish(MESSAGE));
        node.take(); // the publisher is still opening its producer
        interrupted.thread().interrupt();
        Background.assertFails(InterruptException.class, interrupted.future());

        var next = named.publishAsync(MESSAGE);
        node.take().reply(200, "{}");
        node.take().reply(200, "{}");
        node.serve(ScriptedNode.Exchange::store);
        assertEquals(2, next.get().seq());
    }

    @Test
    void aClosedClientStoresNothing() {
        node.serve(ScriptedNode.Exchange::store);
        client.close();
        assertThrows(ClosedException.class, () -> client.publisher().publish(MESSAGE));
        assertThrows(ClosedException.class, () -> client.append("t", 0, MESSAGE));
        assertThrows(ClosedException.class, client.publisher("p")::open);
    }

    @Test
    void aRequestThatOutlastsItsTimeoutIsFinished() throws Exception {
        Client hasty = client.withTimeout(Duration.ofMillis(50));
        ChoraleException error;
        do { // on a slow machine, the time can be up before the message is sent
            error = assertThrows(ChoraleException.class, () -> hasty.publish(MESSAGE));
        } while (error instanceof UnavailableException);
        assertInstanceOf(UncertainException.class, error);

        node.serve(ScriptedNode.Exchange::store);
        assertEquals(2, client.publish(MESSAGE).seq());
    }

    @Test
    void anAnswerMustCoverEachBatch() throws Exception {
        var sent = publisher.publishAsync(MESSAGE);
        var request = node.take();
        request.http().getResponseHeaders().set("Chorale-Next-Number", "2");
        request.reply(201, "{'outcomes':[]}");
        node.take().store();
        assertEquals(1, sent.get().seq());
    }

    @Test
    void publishManyHasTheOutcomeOfEachMessage() {
        node.serve(request -> {
            boolean first = request.header("Chorale-Number").equals("1");
            String stored = "{'count':1,'seq':7}";
            String refused = "{'count':1,'code':'CONDITION_FAILED','message':'the condition of message 0 has failed'}";
            String outcomes = request.batches().size() == 2 ? stored + "," + refused : first ? stored : refused;
            request.http().getResponseHeaders().set("Chorale-Next-Number", "2");
            request.reply(207, "{'outcomes':[" + outcomes + "]}");
        });

        var error = assertThrows(BatchException.class, () -> client.publishMany(List.of(MESSAGE, MESSAGE)));
        assertEquals(new BatchException.Outcome(new Ack(7, false), null), error.outcomes().get(0));
        assertInstanceOf(ConditionException.class, error.outcomes().get(1).error());
        assertTrue(error.getMessage().contains("of message 1 "), error.getMessage());
    }

    @Test
    void anAckDoesNotWaitForTheOtherHalfOfARefusedRequest() throws Exception {
        publisher.publishAsync(MESSAGE);
        var first = node.take();
        var good = publisher.publishAsync(MESSAGE);
        var bad = publisher.publishAsync(MESSAGE);
        first.store();

        node.take().reply(403, "{'code':'DENIED'}");
        node.take().store();
        assertEquals(2, good.get().seq());
        node.take().reply(403, "{'code':'DENIED'}");
        Background.assertFails(DeniedException.class, bad);
    }

    @Test
    void replacesAForgottenProducerOnlyIfNothingCanBeStored() throws Exception {
        var safe = publisher.publishAsync(MESSAGE);
        var first = node.take();
        first.reply(409, "{'code':'PRODUCER_UNKNOWN'}");
        var second = node.take();
        assertNotEquals(first.header("Chorale-Producer"), second.header("Chorale-Producer"));
        second.store();
        safe.get();

        var unsafe = publisher.publishAsync(MESSAGE);
        node.take().reply(503, "a proxy has lost the node");
        node.take().reply(409, "{'code':'PRODUCER_UNKNOWN'}");
        Background.assertFails(UncertainException.class, unsafe);
    }
}
