package chorale;

/** Says that all messages from before the subscription have come. See {@link SubscribeOptions#reportLive}. */
public record Live() implements Event {}
