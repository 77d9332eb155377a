package chorale;

/**
 * A message for a group's handler. Each attempt gets its own copy, so you may change its bytes.
 *
 * @param slot the share of the group's topics to which the message belongs
 * @param lease a fencing token: a later owner of the topic has a higher one
 * @param attempt counts this member's attempts to handle the message, from 1
 * @param letter 0, or the ID of the dead letter that is being retried. Such a message comes after later ones of its
 *     topic, so don't take its lower seq for a repeat.
 */
public record Input(Delivery message, int slot, long lease, int attempt, long letter) {}
