package chorale;

import static chorale.Frames.messages;
import static chorale.Frames.position;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests subscriptions against a scripted node. */
@Timeout(180)
class SubscriptionTest {
    private final ScriptedNode node = new ScriptedNode();
    private final Client client = Client.dial(node.options());
    private ScriptedNode.Exchange stream;

    @AfterEach
    void stop() {
        client.close();
        node.close();
    }

    private static byte[] opened(long after) {
        return Frames.event("{'event':'opened','filters':['t'],'until_seq':9,'after_seq':%d,'position':'%s'}"
                .formatted(after, position(after)));
    }

    private static byte[] event(String kind, long seq) {
        return Frames.event("{'event':'%s','seq':%d,'position':'%s'}".formatted(kind, seq, position(seq)));
    }

    private static String resumeAfter(long seq) {
        return "position=" + Request.escape(position(seq));
    }

    private Subscription open(SubscribeOptions options) throws Exception {
        var opening = Background.start(() -> client.subscribe(options));
        stream = node.take().stream(opened(0));
        return opening.get();
    }

    @Test
    void returnsToItsBestNodeOnceThatAccepts() throws Exception {
        var waits = new AtomicInteger();
        var now = new AtomicLong();
        var requests = new CopyOnWriteArrayList<String>();
        ScriptedNode.Script script = exchange -> {
            requests.add(exchange.header("Host") + exchange.http().getRequestURI().getPath());
            switch (requests.size()) {
                case 1 -> exchange.reply(503, "{'code':'UNAVAILABLE'}");
                case 3 -> exchange.stream(opened(0), messages(1));
                case 4 -> exchange.reply(200, "{'not_ready':'starting'}");
                case 2, 5, 7 -> exchange.reply(200, "{'not_ready':''}");
                case 6 -> exchange.reply(429, "{'code':'QUOTA_EXCEEDED'}");
                default -> exchange.stream(opened(1), messages(2));
            }
        };

        try (var other = new ScriptedNode()) {
            node.serve(script);
            other.serve(script);
            var cluster = new Cluster(new DialOptions(node.address(), other.address())
                    .stallTimeout(Duration.ofHours(1)).onWait(wait -> waits.incrementAndGet()));
            cluster.nodes.clock = now::get;
            var options = new SubscribeOptions("t");
            var subscription = new ResumingSubscription(cluster, cluster.scope, options).open(options.start, null);
            subscription.next();

            for (int expected : List.of(4, 6, 8)) {
                now.addAndGet(Duration.ofMinutes(3).toNanos());
                while (requests.size() < expected || (expected == 8 && subscription.seq() < 2)) {
                    subscription.poll(Duration.ofMillis(5));
                }
            }
            cluster.scope.close();
        }

        String best = requests.get(0);
        String probe = best.replace("messages", "status");
        assertEquals(List.of(probe, probe, best, probe, best), requests.subList(3, 8));
        assertEquals(1, waits.get());
    }

    @Test
    void thePositionCoversOnlyWhatWasHandled() throws Exception {
        long large = (1L << 53) + 1;
        Subscription subscription = open(new SubscribeOptions("t"));
        stream.stream(Frames.event("{'event':'unknown'}"), messages(large, large + 1));

        Iterator<Delivery> messages = subscription.messages().iterator();
        assertEquals(large, messages.next().seq());
        assertEquals(0, subscription.seq());
        assertTrue(messages.hasNext());
        assertEquals(position(large), subscription.position());
    }

    @Test
    void aFailoverKeepsTheEndAndRepeatsNoEvent() throws Exception {
        byte[] gap = Frames.event("{'event':'expired','topic':'t','after':1,'last':2}");
        byte[] deletion = Frames.event("{'event':'deleted','seq':3,'more':true}");
        Subscription subscription = open(new SubscribeOptions("t").start(Start.last(5)).untilTip().reportLive());
        var reader = Background.start(() -> {
            List<Class<?>> kinds = new ArrayList<>();
            subscription.forEach(event -> kinds.add(event.getClass()));
            return kinds;
        });
        stream.stream(messages(1), Frames.event("{'event':'trimmed','until':12}"), gap, deletion).http().close();

        var second = node.take();
        String query = "filter=t&report_handled=true&" + resumeAfter(1) + "&report_live=true&until=12&extend=true";
        assertEquals("/v1/messages?" + query, second.target());
        second.stream(opened(1), gap, deletion, event("deleted", 3), event("progress", 12)).http().close();
        assertEquals(List.of(Delivery.class, Gap.class, Deletion.class, Deletion.class, Live.class), reader.get());
    }

    @Test
    void refusesARepeatedSeqAMessageOutsideABatchAnEarlyEndAndAWrongStart() throws Exception {
        Subscription subscription = open(new SubscribeOptions("t").untilTip());
        stream.stream(messages(2), messages(2));
        subscription.next();
        assertThrows(ViolationException.class, subscription::next);

        List<byte[]> violations = List.of(Frames.join(opened(2), messages(3, 3)),
                Frames.join(opened(2), event("message", 3)), Frames.join(opened(2), event("end", 8)), opened(3));
        for (byte[] frames : violations) {
            var next = Background.start(subscription::next);
            node.take().stream(frames);
            Background.assertFails(ViolationException.class, next.future());
        }
        assertEquals(position(2), subscription.position());
    }

    @Test
    void resumesBeforeATruncatedOrDamagedBatch() throws Exception {
        byte[] batch = messages(3, 4);
        byte[] damaged = batch.clone();
        damaged[batch.length - 1]++;

        for (byte[] broken : List.of(Arrays.copyOf(batch, batch.length - 1), Frames.join(damaged, messages(5)))) {
            Subscription subscription = open(new SubscribeOptions("t").untilTip());
            var reader = Background.start(() -> {
                List<Long> seqs = new ArrayList<>();
                subscription.messages().forEach(message -> seqs.add(message.seq()));
                return seqs;
            });
            stream.stream(messages(1, 2), broken).http().close();

            var second = node.take();
            assertTrue(second.target().contains(resumeAfter(2)), second.target());
            second.stream(opened(2), batch, messages(5), event("end", 9)).http().close();
            assertEquals(List.of(1L, 2L, 3L, 4L, 5L), reader.get());
        }
    }

    @Test
    void explainsAResponseWithoutFrames() {
        node.serve(request -> request.reply(200, "<html>Please log in</html>"));
        try (Client impatient = Client.dial(node.options().connectTimeout(Duration.ofMillis(1)))) {
            var error = assertThrows(UnavailableException.class, () -> impatient.subscribe("t"));
            assertTrue(error.getMessage().contains("Content-Type"), error.getMessage());
        }
    }

    @Test
    void pollsWithoutATimeoutStillLeaveASilentNode() throws Exception {
        node.serve(request -> {
            request.stream(opened(0));
            if (request.target().contains(resumeAfter(0))) {
                request.stream(messages(1));
            }
        });
        try (Client watchful = Client.dial(node.options().stallTimeout(Duration.ofMillis(300)))) {
            Subscription subscription = watchful.subscribe("t");
            Background.awaitThat(() -> subscription.poll(Duration.ZERO) != null);
        }
    }

    @Test
    void closingTheClientDoesNotCompleteARead() throws Exception {
        Subscription subscription = open(new SubscribeOptions("t").untilTip());
        client.close();
        assertThrows(ClosedException.class, subscription::next);
    }

    @Test
    void anUnreadSubscriptionHoldsUpTheNodeUntilItIsClosed() throws Exception {
        Subscription subscription = open(new SubscribeOptions("t"));
        var flood = Background.start(() -> {
            byte[] mebibyte = new byte[1 << 20];
            for (int i = 0; i < 64; i++) { // more than the kernel buffers
                stream.stream(mebibyte);
            }
            return null;
        });
        assertThrows(TimeoutException.class, () -> flood.future().get(2, TimeUnit.SECONDS));

        subscription.close();
        Background.assertFails(IOException.class, flood.future());
    }

    @Test
    void anInterruptLosesNothingAndCloseEndsARead() throws Exception {
        Subscription subscription = open(new SubscribeOptions("t"));
        var interrupted = Background.start(subscription::next).awaitBlocked();
        interrupted.thread().interrupt();
        Background.assertFails(InterruptException.class, interrupted.future());

        node.serve(request -> request.stream(opened(0), messages(1)));
        assertInstanceOf(Delivery.class, subscription.next());

        var closed = Background.start(subscription::next).awaitBlocked();
        subscription.close();
        assertNull(closed.get());
        assertTrue(subscription.hasEnded());
    }
}
