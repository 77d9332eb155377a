package chorale;

import java.time.Instant;

/** A short-lived token for an end user. See {@link Client#issueUserToken}. */
public record UserToken(String token, Instant expireTime) {
    /** Leaves out the token, so that it doesn't end up in a log. */
    @Override
    public String toString() {
        return "UserToken[expireTime=" + expireTime + "]";
    }
}
