package chorale;

import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** Runs short actions at their deadlines. All clients share its one thread, which ends when it has nothing to do. */
final class Alarms {
    private static final ScheduledThreadPoolExecutor TIMER =
            new ScheduledThreadPoolExecutor(1, task -> Scope.daemon("alarms", task));

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.setKeepAliveTime(10, TimeUnit.SECONDS);
        TIMER.allowCoreThreadTimeOut(true);
    }

    private Alarms() {}

    /** The deadline is a value of {@link System#nanoTime}. The action must not block. */
    static Future<?> at(long deadline, Runnable action) {
        return TIMER.schedule(action, deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
    }
}
