package chorale;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A message to publish. Begin with {@link #of}. Each {@code with} method returns a changed copy.
 *
 * <p>The payload isn't copied, but you can reuse its array once the call that publishes it has returned.
 */
public record Message(
        String topic, byte[] payload, List<Header> headers, OptionalLong expectedLastSeq,
        Optional<Unchanged> unchanged) {
    /** The condition that no message after the seq {@code since} matches any of the filters. */
    public record Unchanged(long since, List<String> filters) {}

    /** Returns a message without headers or conditions. */
    public static Message of(String topic, byte[] payload) {
        return new Message(topic, payload, List.of(), OptionalLong.empty(), Optional.empty());
    }

    /** Returns a message whose payload is the text in UTF-8. A lone surrogate is an {@link InvalidException}. */
    public static Message of(String topic, String text) {
        return of(topic, Utf8.encode(text));
    }

    /** Adds a header. */
    public Message withHeader(String key, byte[] value) {
        List<Header> all = new ArrayList<>(headers);
        all.add(new Header(Utf8.encode(key), value));
        return new Message(topic, payload, List.copyOf(all), expectedLastSeq, unchanged);
    }

    /** Adds a header whose value is text. */
    public Message withHeader(String key, String value) {
        return withHeader(key, Utf8.encode(value));
    }

    /** Stores the message only if this is the last seq of its topic. 0 means that the topic must not exist. */
    public Message withExpectedLastSeq(long seq) {
        return new Message(topic, payload, headers, OptionalLong.of(seq), unchanged);
    }

    /** Stores the message only if none after {@code since} matches the filters. See {@link Subscription#seq}. */
    public Message withUnchanged(long since, String... filters) {
        var condition = new Unchanged(since, List.of(filters));
        return new Message(topic, payload, headers, expectedLastSeq, Optional.of(condition));
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Message m && topic.equals(m.topic) && Arrays.equals(payload, m.payload)
                && headers.equals(m.headers) && expectedLastSeq.equals(m.expectedLastSeq)
                && unchanged.equals(m.unchanged);
    }

    @Override
    public int hashCode() {
        return 31 * topic.hashCode() + Arrays.hashCode(payload);
    }

    @Override
    public String toString() {
        return "Message[topic=" + topic + ", " + payload.length + " bytes]";
    }
}
