package chorale;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;

/**
 * A stored message.
 *
 * @param seq its place in the stream of all topics
 * @param prev the seq of the topic's previous message, or 0
 * @param time when the cluster stored it
 * @param position where a new subscription continues after it. Save it together with the message's effect, to apply
 *     each message exactly once. It is empty unless the message comes from a subscription.
 */
public record Delivery(long seq, long prev, Instant time, String topic, List<Header> headers, byte[] payload,
        String position) implements Event {
    private record ParsedTime(String text, Instant time) {}

    // Parsing a time costs as much as the rest of a message, and the messages of a batch share theirs.
    private static volatile ParsedTime lastTime = new ParsedTime("", Instant.EPOCH);

    /** Returns the payload as text. Throws {@link InvalidException} if it isn't UTF-8. */
    public String text() {
        return Utf8.decode(payload);
    }

    /** Returns the first header with this key as text. Throws {@link InvalidException} if it isn't UTF-8. */
    public Optional<String> header(String key) {
        byte[] wanted = Utf8.encode(key);
        return headers.stream().filter(h -> Arrays.equals(h.key(), wanted)).findFirst()
                .map(h -> Utf8.decode(h.value()));
    }

    static Delivery from(Json m) {
        ParsedTime parsed = lastTime;
        if (!parsed.text().equals(m.text("time"))) {
            parsed = new ParsedTime(m.text("time"), Instant.parse(m.text("time")));
            lastTime = parsed;
        }

        List<Header> headers = new ArrayList<>();
        for (Json header : m.list("headers", Json.class)) {
            headers.add(new Header(header.bytes("key", "key_base64"), header.bytes("value", "value_base64")));
        }
        return new Delivery(m.number("seq"), m.number("prev"), parsed.time(), m.text("topic"), List.copyOf(headers),
                m.bytes("payload", "payload_base64"), m.text("position"));
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Delivery d && seq == d.seq && prev == d.prev && time.equals(d.time)
                && topic.equals(d.topic) && headers.equals(d.headers) && Arrays.equals(payload, d.payload);
    }

    @Override
    public int hashCode() {
        return Long.hashCode(seq);
    }

    @Override
    public String toString() {
        return "Delivery[seq=" + seq + ", topic=" + topic + ", " + payload.length + " bytes]";
    }
}
