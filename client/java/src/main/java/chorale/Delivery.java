package chorale;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;

/** A stored message. It isn't a record, because it computes its {@link #position} only when you ask for it. */
public final class Delivery implements Event {
    private record ParsedTime(String text, Instant time) {}

    // Parsing a time costs as much as the rest of a message in JSON, and messages that were stored together share it.
    private static volatile ParsedTime lastTime = new ParsedTime("", Instant.EPOCH);

    private final long prev;
    private final Instant time;
    private final String topic;
    private final List<Header> headers;
    private final byte[] payload;
    private final Mark mark;

    /** Creates a message for your tests. The payload isn't copied. */
    public Delivery(long seq, long prev, Instant time, String topic, List<Header> headers, byte[] payload,
            String position) {
        this(prev, time, topic, headers, payload, new Mark(position, seq));
    }

    Delivery(long prev, Instant time, String topic, List<Header> headers, byte[] payload, Mark mark) {
        this.prev = prev;
        this.time = time;
        this.topic = topic;
        this.headers = headers;
        this.payload = payload;
        this.mark = mark;
    }

    /** Returns the message's place in the stream of all topics. */
    public long seq() {
        return mark.seq();
    }

    /** Returns the seq of the topic's previous message, or 0. */
    public long prev() {
        return prev;
    }

    /** Returns when the cluster stored the message. */
    public Instant time() {
        return time;
    }

    /** Returns the name of the topic. */
    public String topic() {
        return topic;
    }

    /** Returns the headers, in the order in which they were published. */
    public List<Header> headers() {
        return headers;
    }

    /** Returns the payload, without copying it. */
    public byte[] payload() {
        return payload;
    }

    /**
     * Returns where a new subscription continues after the message. Save it together with the message's effect, to
     * apply each message exactly once. It is empty unless the message comes from a subscription.
     */
    public String position() {
        return mark.position();
    }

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

    Mark mark() {
        return mark;
    }

    /** Returns a message that shares no array with this one. */
    Delivery copy() {
        List<Header> copies = headers.stream().map(h -> new Header(h.key().clone(), h.value().clone())).toList();
        return new Delivery(prev, time, topic, copies, payload.clone(), mark);
    }

    /** Reads a message that isn't part of a subscription: the answer to a get or a load, or a dead letter. */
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
        return other instanceof Delivery d && seq() == d.seq() && prev == d.prev && time.equals(d.time)
                && topic.equals(d.topic) && headers.equals(d.headers) && Arrays.equals(payload, d.payload);
    }

    @Override
    public int hashCode() {
        return Long.hashCode(seq());
    }

    @Override
    public String toString() {
        return "Delivery[seq=" + seq() + ", topic=" + topic + ", " + payload.length + " bytes]";
    }
}
