package chorale;

/** What a {@link Subscription} returns. */
public sealed interface Event permits Delivery, Gap, Deletion, Live {}
