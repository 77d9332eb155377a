package chorale;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.function.BooleanSupplier;

/** A call in another thread. */
record Background<T>(Thread thread, Future<T> future) {
    static <T> Background<T> start(Callable<T> call) {
        var task = new FutureTask<>(call);
        Thread thread = Scope.daemon("test", task);
        thread.start();
        return new Background<>(thread, task);
    }

    static void awaitThat(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(20);
        }
    }

    static <E extends Throwable> E assertFails(Class<E> type, Future<?> future) {
        return assertInstanceOf(type, assertThrows(ExecutionException.class, future::get).getCause());
    }

    T get() throws InterruptedException, ExecutionException {
        return future.get();
    }

    /** Waits until the thread waits, also for a socket, or has ended. */
    Background<T> awaitBlocked() throws InterruptedException {
        awaitThat(() -> !isRunning() || Arrays.toString(thread.getStackTrace()).contains("Net.poll"));
        return this;
    }

    private boolean isRunning() {
        return thread.getState() == Thread.State.RUNNABLE || thread.getState() == Thread.State.BLOCKED;
    }
}
