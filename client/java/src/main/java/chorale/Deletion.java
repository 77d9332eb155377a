package chorale;

import java.time.Instant;

/**
 * Says that the topics of a filter have lost all messages before {@code seq}. Several deletions can share a seq.
 *
 * @param erased whether you must remove your own copies, too
 * @param exact false if only some of the topics may be deleted. Don't remove anything by the filter then.
 * @param position where a new subscription continues after it. That is before {@code seq} if more has the same seq.
 */
public record Deletion(long seq, Instant time, String filter, boolean erased, boolean exact, String position)
        implements Event {
    static Deletion from(Json d) {
        Instant time = d.has("time") ? Instant.parse(d.text("time")) : Instant.EPOCH;
        return new Deletion(d.number("seq"), time, d.text("filter"), d.flag("erased"), d.flag("exact"),
                d.text("position"));
    }
}
