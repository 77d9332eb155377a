package recipe;

import chorale.ChoraleException;
import chorale.Client;
import chorale.ConsumerOptions;
import chorale.DialOptions;
import chorale.GroupConsumer;
import chorale.Handler;
import chorale.State;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.stereotype.Component;

/**
 * Runs a consumer in Spring Boot. Your application provides two beans: the DialOptions and the Handler. Give the
 * options a function for the token, such as {@code () -> Files.readString(file)}, so that the secret can change.
 */
@Component
class BillingService implements SmartLifecycle, HealthIndicator, MeterBinder {
    @Configuration(proxyBeanMethods = false)
    static class Connection {
        /** Spring closes the client after it has stopped the consumer. */
        @Bean
        Client chorale(DialOptions options) {
            return Client.dial(options).withTimeout(Duration.ofSeconds(5)); // so no web request waits for longer
        }
    }

    private final Client client;
    private final Handler handler;
    private final Duration maxLag;
    private final GroupConsumer consumer;
    private volatile CompletableFuture<Void> run;

    BillingService(Client client, Handler handler, @Value("${billing.max-lag:1m}") Duration maxLag) {
        this.client = client;
        this.handler = handler;
        this.maxLag = maxLag;

        // All topics below shop/orders/ID share a slot, so an order's events stay in order. A failing event blocks only
        // its slot. With dead letters, the order's later events would go ahead without it.
        consumer = client.consumer(new ConsumerOptions("shop/billing", "shop/orders/**").slots(16).keyLevels(3));
    }

    @Override
    public void start() {
        run = CompletableFuture.runAsync(() -> consumer.run(handler), task -> new Thread(task, "billing").start());
    }

    @Override
    public void stop() {
        consumer.close();
    }

    @Override
    public boolean isRunning() {
        return run != null && !run.isDone();
    }

    @Override
    public boolean isPauseable() {
        return false; // a consumer runs only once, so Spring's tests must not stop it and start it again
    }

    /** Also reports a blocked slot of any member. A restart doesn't unblock it, so this is no liveness probe. */
    @Override
    public Health health() {
        State state = client.state();
        Health.Builder health = state == State.CONNECTED && isRunning() ? healthByLag() : Health.down();
        if (run != null && run.isCompletedExceptionally()) {
            health.withException(run.exceptionNow());
        }
        return health.withDetail("state", state).withDetail("slots", consumer.slots()).build();
    }

    private Health.Builder healthByLag() {
        try {
            Duration age = consumer.lag().age();
            return (age.compareTo(maxLag) <= 0 ? Health.up() : Health.down()).withDetail("lag", age);
        } catch (ChoraleException e) {
            return Health.down(e);
        }
    }

    @Override
    public void bindTo(MeterRegistry meters) {
        FunctionCounter.builder("chorale.published", client, c -> c.stats().published()).register(meters);
        FunctionCounter.builder("chorale.retries", client, c -> c.stats().retries()).register(meters);
        FunctionCounter.builder("chorale.handled", consumer, c -> c.stats().handled()).register(meters);
        FunctionCounter.builder("chorale.failures", consumer, c -> c.stats().failures()).register(meters);
        Gauge.builder("chorale.lag", this, BillingService::lag).register(meters);
    }

    /** The lag takes a request, for which a scrape shouldn't wait during an outage. */
    private double lag() {
        return client.state() == State.CONNECTED ? consumer.lag().messages() : Double.NaN;
    }
}
