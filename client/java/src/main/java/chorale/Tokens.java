package chorale;

import java.io.IOException;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;

/** Keeps the result of the token function until a node refuses it. Concurrent requests share one call. */
final class Tokens {
    /** One result. It is compared by identity, because the function can return the same secret again. */
    record Token(String secret) {}

    private final Callable<String> function;
    private final boolean isFixed;
    private final ReentrantLock calling = new ReentrantLock();
    private final AtomicReference<Token> current = new AtomicReference<>();

    Tokens(Callable<String> function, boolean isFixed) {
        this.function = function;
        this.isFixed = isFixed;
    }

    /** Reports whether a refused token may be followed by a valid one, so that it is worth waiting. */
    boolean canChange() {
        return function != null && !isFixed;
    }

    /** Returns null if the client has no token. A failure of the function is an IOException, so the caller retries. */
    Token get() throws IOException, InterruptedException {
        if (function == null) {
            return null;
        }
        calling.lockInterruptibly();
        try {
            Token token = current.get();
            if (token == null) {
                token = new Token(call());
                current.set(token);
            }
            return token;
        } finally {
            calling.unlock();
        }
    }

    /** Makes the next request call the function, unless another request has already replaced this token. */
    void discard(Token token) {
        current.compareAndSet(token, null);
    }

    private String call() throws IOException, InterruptedException {
        String secret;
        try {
            secret = function.call();
        } catch (InterruptedException e) {
            throw e;
        } catch (Exception e) {
            throw new IOException("the token function has failed: " + e, e);
        }

        if (secret == null || !secret.strip().matches("[!-~]+")) { // anything else would change the header
            String problem = "the token is empty or has invalid characters: pass only its secret";
            if (isFixed) {
                throw new InvalidException(problem);
            }
            throw new IOException(problem); // it may come from a file that is being replaced
        }
        return secret.strip();
    }
}
