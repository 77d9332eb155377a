package chorale;

import java.io.Serializable;

/**
 * Says that messages with {@code after < seq <= last} were removed before their delivery.
 *
 * @param filter the name of one topic, if the gap is certain
 * @param certain false if the cluster can only say that matching messages may have been removed
 */
public record Gap(String filter, long after, long last, Cause cause, boolean certain) implements Event, Serializable {
    /** Why the messages were removed. */
    public enum Cause {
        /** They exceeded a limit of age or size. */
        EXPIRED,
        /** The topic keeps only its last messages, and newer ones follow. This never ends a subscription. */
        REPLACED,
        /** Their topics were deleted. See {@link SubscribeOptions#stopAtDeleted}. */
        DELETED
    }

    static Gap from(Json gap) {
        Cause cause = switch (gap.text("cause")) {
            case "replaced" -> Cause.REPLACED;
            case "deleted" -> Cause.DELETED;
            default -> Cause.EXPIRED;
        };
        return new Gap(gap.text("topic"), gap.number("after"), gap.number("last"), cause, !gap.flag("forgotten"));
    }
}
