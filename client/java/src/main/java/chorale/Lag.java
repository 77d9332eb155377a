package chorale;

import java.time.Duration;

/**
 * The messages that a group hasn't handled yet, whether or not members run.
 *
 * @param messages their number
 * @param age that of the oldest one, or zero if there is none
 * @param exact false if the number or the age is an estimate
 */
public record Lag(long messages, Duration age, boolean exact) {}
