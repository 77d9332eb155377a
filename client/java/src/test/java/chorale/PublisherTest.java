package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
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
        publisher.publishAtomicAsync(List.of(MESSAGE));
        var last = publisher.publishAsync(MESSAGE);
        first.store();

        for (String expected : List.of("2 /v1/messages", "1 /v1/messages?atomic=true", "1 /v1/messages")) {
            var request = node.take();
            assertEquals(expected, request.body().size() + " " + request.target());
            request.store();
        }
        publisher.close();
        assertEquals(new Ack(5, false), last.getNow(null));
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
        var interrupted = Background.start(() -> publisher.publish(MESSAGE));
        node.take();
        var other = publisher.publishAsync(MESSAGE);
        interrupted.thread().interrupt();
        Background.assertFails(InterruptException.class, interrupted.future());

        node.take().reply(200, "{'instance':1,'last_number':1}");
        node.take().store();
        assertEquals(2, other.get().seq());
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
