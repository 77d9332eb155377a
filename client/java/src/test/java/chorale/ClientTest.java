package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests with real nodes what the scenarios of client/suite leave out. */
@EnabledIfEnvironmentVariable(named = "TEST_NODES", matches = ".+")
class ClientTest extends RealCluster {
    @Test
    void anAtomicBatchStoresAllOrNothing() {
        long seq = client.publishAtomic(List.of(message("a", "1"), message("b", "2"))).seq();
        List<Message> stale = List.of(message("a", "3"), message("b", "4").withExpectedLastSeq(0));
        var error = assertThrows(ConditionException.class, () -> client.publishAtomic(stale));
        assertEquals(1, error.index());
        assertEquals(seq + 1, error.lastSeq());

        client.publish(message("a", "5"));
        assertEquals(List.of("1", "5"), stored("a"));
        assertEquals(List.of(2L, 1L),
                client.topics(root + "**").stream().map(TopicStats::publishedMessages).toList());
    }

    @Test
    void publishManyReportsAFailureAfterAllOutcomes() {
        List<Ack> acks = client.publishMany(List.of(message("t", "1"), message("t", "2")));
        assertEquals(acks.stream().map(Ack::seq).toList(),
                client.load(root + "t").messages().stream().map(Delivery::seq).toList());

        List<Message> mixed = List.of(message("t", "3").withExpectedLastSeq(0), message("t", "4"));
        assertThrows(BatchException.class, () -> client.publishMany(mixed));
        assertEquals(List.of("1", "2", "4"), stored("t"));
    }

    @Test
    void aSubscriptionOutlivesTheTimeoutForOpeningIt() {
        Duration timeout = Duration.ofMillis(200);
        Subscription subscription = null;
        while (subscription == null) {
            try {
                subscription = client.withTimeout(timeout).subscribe(root + "t");
            } catch (UnavailableException e) {
                timeout = timeout.multipliedBy(2); // the machine is slow
            }
        }

        assertNull(subscription.poll(timeout.multipliedBy(2)));
        client.publish(message("t", "late"));
        assertEquals("late", ((Delivery) subscription.next()).text());
    }

    @Test
    void aMistakenRangeIsRefused() {
        client.publish(message("t", "1"));
        Instant time = client.get(root + "t").orElseThrow().time();
        assertEquals(1, countBetween(time, time));
        assertEquals(0, countBetween(time.plusNanos(1000), time));
        assertThrows(InvalidException.class, () -> countBetween(time.plusNanos(2000), time));

        Instant day = Instant.parse("2020-01-31T00:00:00Z");
        assertThrows(InvalidException.class, () -> countBetween(day, day));
        var untilDate = new SubscribeOptions(root + "t").until(20270102);
        assertThrows(OutOfRangeException.class, () -> client.subscribe(untilDate));
    }

    private int countBetween(Instant from, Instant until) {
        int count = 0;
        var options = new SubscribeOptions(root + "t").start(Start.fromTime(from)).until(until);
        try (Subscription subscription = client.subscribe(options)) {
            for (Delivery message : subscription.messages()) {
                count++;
            }
        }
        return count;
    }

    @Test
    void aBadMessageFailsAlone() throws Exception {
        List<Message> bad = List.of(
                message("a//b", ""),
                message("\ud800", ""),
                message("t", "").withExpectedLastSeq(0),
                Message.of(root + "t", new byte[2 << 20]),
                Message.of(root + "t", new byte[33 << 20]));
        List<CompletableFuture<Ack>> refused = new ArrayList<>();
        List<String> good = IntStream.range(0, 50).mapToObj(Integer::toString).toList();
        try (Publisher publisher = client.publisher()) {
            for (int i = 0; i < good.size(); i++) {
                publisher.publishAsync(message("t", good.get(i)));
                if (i % 10 == 5) {
                    refused.add(publisher.publishAsync(bad.get(i / 10)));
                }
            }
        }

        assertEquals(good, stored("t"));
        Background.assertFails(ConditionException.class, refused.remove(2));
        refused.forEach(future -> Background.assertFails(InvalidException.class, future));
    }

    @Test
    void loadsAnEntityOfSeveralPages() {
        Message large = message("t", "x".repeat(900_000));
        long middle = client.append(large.topic(), 0, large, large, large, large, large, large);
        assertTrue(ask(new Request("GET", "load/").with("topic", large.topic())).flag("more"));
        assertThrows(ConditionException.class, () -> client.append(large.topic(), 0, message("t", "late")));
        long version = client.append(large.topic(), middle, message("t", "last"));

        Entity entity = client.load(large.topic());
        assertEquals(7, entity.messages().size());
        assertEquals(version, entity.version());
        assertEquals(List.of("last"), texts(client.load(large.topic(), middle, false).messages()));
        assertEquals(new Entity(List.of(), 0), client.load(root + "none"));
    }

    @Test
    void pagesBackwardsToTheBeginning() {
        IntStream.range(0, 5).forEach(i -> client.publish(message("t" + i % 2, "m" + i)));

        List<List<String>> pages = new ArrayList<>();
        List<Delivery> page = client.page(root + "*", 2);
        for (; !page.isEmpty(); page = client.pageBefore(root + "*", 2, page.get(0).seq())) {
            pages.add(texts(page));
        }
        assertEquals(List.of(List.of("m3", "m4"), List.of("m1", "m2"), List.of("m0")), pages);
    }

    @Test
    void eachStartEndsWithLive() {
        long first = client.publish(message("a", "1")).seq();
        client.publishAtomic(List.of(message("b", "2"), message("b", "3")));

        var starts = Map.of(Start.latest(), "13", Start.tip(), "", Start.afterSeq(first), "23", Start.last(1), "3",
                Start.fromTime(client.get(root + "a").orElseThrow().time()), "123");
        starts.forEach((start, expected) -> {
            try (var subscription = client.subscribe(new SubscribeOptions(root + "*").start(start).reportLive())) {
                for (char c : expected.toCharArray()) {
                    assertEquals(String.valueOf(c), ((Delivery) subscription.next()).text());
                }
                assertEquals(new Live(), subscription.next());
            }
        });
    }

    @Test
    void neverAltersText() {
        client.publish(Message.of(root + "t", new byte[] {-1}).withHeader("h", "\ufeff").withHeader("empty", ""));
        Delivery m = client.get(root + "t").orElseThrow();
        assertThrows(InvalidException.class, m::text);
        assertEquals(Optional.of("\ufeff"), m.header("h"));
        assertEquals(Optional.of(""), m.header("empty"));
        assertThrows(InvalidException.class, () -> message("t", "\ud83c"));
    }

    @Test
    void aSubscriptionOutlivesItsUserToken() throws Exception {
        List<String> room = List.of(root + "room");
        var issued = new AtomicInteger();
        Callable<String> issue = () -> {
            Duration ttl = Duration.ofSeconds(issued.incrementAndGet() == 1 ? 2 : 600);
            return client.issueUserToken("alice", room, ttl).token();
        };

        try (Client alice = Client.dial(options().token(issue))) {
            client.publish(message("room", "before"));
            Iterator<Delivery> messages = alice.subscribe(room.get(0)).messages().iterator();
            var reader = Background.start(() -> List.of(messages.next(), messages.next()));
            Background.awaitThat(() -> issued.get() == 2 || reader.future().isDone());

            var denied = alice.publishAsync(message("room", ""));
            client.publish(message("room", "after"));
            Background.assertFails(DeniedException.class, denied);
            assertEquals(List.of("before", "after"), texts(reader.get()));
        }
    }
}
