package chorale;

import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;

/**
 * The pauses between retries, with jitter. They grow by a quarter of their sum, up to 2 s. That is exponential, but
 * slow enough to notice the end of an election soon.
 */
final class Backoff {
    private static final long MAX_MILLIS = 2000;

    private long longestMillis;

    Backoff(long firstMillis) {
        longestMillis = firstMillis;
    }

    Duration next() {
        long millis = ThreadLocalRandom.current().nextLong(longestMillis / 2, longestMillis + 1);
        longestMillis = Math.min(longestMillis + millis / 4, MAX_MILLIS);
        return Duration.ofMillis(millis);
    }
}
