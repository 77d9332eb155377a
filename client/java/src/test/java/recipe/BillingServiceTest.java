package recipe;

import static org.junit.jupiter.api.Assertions.assertEquals;

import chorale.Client;
import chorale.Delivery;
import chorale.DialOptions;
import chorale.Handler;
import chorale.Message;
import chorale.PermanentException;
import chorale.State;
import chorale.TestCluster;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.boot.Banner;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.support.GenericApplicationContext;

/** Runs the recipe in Spring Boot, through a failing event and an outage of its cluster. */
@EnabledIfEnvironmentVariable(named = "CHORALE_BINARY", matches = ".+")
@Timeout(300)
class BillingServiceTest {
    @AutoClose
    private final TestCluster cluster = TestCluster.start();

    private static void awaitThat(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(20);
        }
    }

    private List<String> invoices() {
        return cluster.client().load("shop/invoices").messages().stream().map(Delivery::text).toList();
    }

    @Test
    void reportsItsHealthAndItsMeters() throws Exception {
        var broken = new AtomicBoolean(true);
        Handler handler = input -> {
            String topic = input.message().topic();
            if (broken.get() && topic.equals("shop/orders/7/new")) {
                throw new PermanentException("the test fails this event");
            }
            return List.of(Message.of("shop/invoices", topic));
        };
        var application = new SpringApplicationBuilder(BillingService.class).bannerMode(Banner.Mode.OFF)
                .properties("billing.max-lag=100ms").initializers((GenericApplicationContext context) -> {
                    context.registerBean(DialOptions.class, cluster::dialOptions);
                    context.registerBean(Handler.class, () -> handler);
                });

        Client client;
        try (var context = application.run()) {
            client = context.getBean(Client.class);
            BillingService service = context.getBean(BillingService.class);
            var meters = new SimpleMeterRegistry();
            service.bindTo(meters); // Spring Boot's actuator does that

            // Order 8 is in another slot, so only order 7 waits for its failing event.
            for (String event : List.of("7/new", "7/fill", "8/new")) {
                cluster.client().publish(Message.of("shop/orders/" + event, ""));
            }
            awaitThat(() -> !invoices().isEmpty());
            assertEquals(List.of("shop/orders/8/new"), invoices());
            awaitThat(() -> {
                Health health = service.health();
                return health.getStatus().equals(Status.DOWN) && health.getDetails().containsKey("lag");
            });

            broken.set(false);
            awaitThat(() -> meters.get("chorale.handled").functionCounter().count() >= 3);
            awaitThat(() -> meters.get("chorale.lag").gauge().value() == 0);
            awaitThat(() -> service.health().getStatus().equals(Status.UP));

            cluster.kill(0);
            awaitThat(() -> service.health().getStatus().equals(Status.DOWN));
            cluster.restart();
            awaitThat(() -> service.health().getStatus().equals(Status.UP));
        }
        assertEquals(State.CLOSED, client.state());
        assertEquals(List.of("shop/orders/8/new", "shop/orders/7/new", "shop/orders/7/fill"), invoices());
    }
}
