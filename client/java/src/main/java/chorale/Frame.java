package chorale;

import java.util.List;

/** A part of a stream, as {@link FrameDecoder} returns it. */
sealed interface Frame {
    /** Any event of the HTTP API except a message, such as a gap or the end. */
    record Notice(Json json) implements Frame {}

    /** One or more consecutive messages. */
    record Batch(List<Delivery> messages) implements Frame {}
}
