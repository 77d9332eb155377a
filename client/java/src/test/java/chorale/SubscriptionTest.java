package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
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

/** Tests subscriptions against a scripted node. The position after seq 7 is p7. */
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

    private static String opened(long after) {
        return "{'event':'opened','filters':['t'],'until_seq':9,'after_seq':" + after + ",'position':'p" + after + "'}";
    }

    private static String event(String kind, long seq) {
        return "{'event':'" + kind + "','time':'2026-01-31T09:00:00Z','seq':" + seq + ",'position':'p" + seq + "'}";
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
                case 3 -> exchange.stream(opened(0), event("message", 1));
                case 4 -> exchange.reply(200, "{'not_ready':'starting'}");
                case 2, 5, 7 -> exchange.reply(200, "{'not_ready':''}");
                case 6 -> exchange.reply(429, "{'code':'QUOTA_EXCEEDED'}");
                default -> exchange.stream(opened(1), event("message", 2));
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
        stream.stream(event("message", large), "{'event':'unknown'}", event("message", large + 1));

        Iterator<Delivery> messages = subscription.messages().iterator();
        assertEquals(large, messages.next().seq());
        assertEquals(0, subscription.seq());
        assertTrue(messages.hasNext());
        assertEquals("p" + large, subscription.position());
    }

    @Test
    void aFailoverKeepsTheEndAndRepeatsNoEvent() throws Exception {
        String gap = "{'event':'expired','topic':'t','after':1,'last':2}";
        String deletion = "{'event':'deleted','seq':3,'more':true}";
        Subscription subscription = open(new SubscribeOptions("t").start(Start.last(5)).untilTip().reportLive());
        var reader = Background.start(() -> {
            List<Class<?>> kinds = new ArrayList<>();
            subscription.forEach(event -> kinds.add(event.getClass()));
            return kinds;
        });
        stream.stream(event("message", 1), "{'event':'trimmed','until':12}", gap, deletion).http().close();

        var second = node.take();
        String query = "filter=t&report_handled=true&position=p1&report_live=true&until=12&extend=true";
        assertEquals("/v1/messages?" + query, second.target());
        second.reply(200, opened(1), gap, deletion, event("deleted", 3), event("progress", 12));
        assertEquals(List.of(Delivery.class, Gap.class, Deletion.class, Deletion.class, Live.class), reader.get());
    }

    @Test
    void refusesARepeatedSeqAnEarlyEndAndAWrongStart() throws Exception {
        Subscription subscription = open(new SubscribeOptions("t").untilTip());
        stream.stream(event("message", 2), event("message", 2));
        subscription.next();
        assertThrows(ViolationException.class, subscription::next);

        for (String lines : List.of(opened(2) + "\n" + event("end", 8), opened(3))) {
            var next = Background.start(subscription::next);
            node.take().stream(lines);
            Background.assertFails(ViolationException.class, next.future());
        }
        assertEquals("p2", subscription.position());
    }

    @Test
    void pollsWithoutATimeoutStillLeaveASilentNode() throws Exception {
        node.serve(request -> {
            request.stream(opened(0));
            if (request.target().contains("position=p0")) {
                request.stream(event("message", 1));
            }
        });
        try (Client watchful = Client.dial(node.options().stallTimeout(Duration.ofMillis(300)))) {
            Subscription subscription = watchful.subscribe("t");
            Background.awaitThat(() -> subscription.poll(Duration.ZERO) != null);
        }
    }

    @Test
    void aSlowProgramIsNotASilentNode() throws Exception {
        HttpResponse.ResponseInfo info = new Info(200, null, null);
        try (var response = new Response(null, info, new Scope("closed"), Duration.ofMillis(1), () -> {})) {
            response.onNext(List.of(ByteBuffer.wrap("{\"seq\":1}\n".getBytes(UTF_8))));
            response.onComplete();
            Thread.sleep(10);
            assertEquals(1, response.next(Cluster.never()).number("seq"));
        }
    }

    private record Info(int statusCode, HttpHeaders headers, HttpClient.Version version)
            implements HttpResponse.ResponseInfo {}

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
            String mebibyte = "x".repeat(1 << 20);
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

        node.serve(request -> request.stream(opened(0), event("message", 1)));
        assertInstanceOf(Delivery.class, subscription.next());

        var closed = Background.start(subscription::next).awaitBlocked();
        subscription.close();
        assertNull(closed.get());
        assertTrue(subscription.hasEnded());
    }
}
