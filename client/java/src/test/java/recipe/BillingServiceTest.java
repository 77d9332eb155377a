package recipe;

import static org.junit.jupiter.api.Assertions.assertEquals;

import chorale.Client;
import chorale.DialOptions;
import chorale.Handler;
import chorale.Message;
import chorale.State;
import chorale.TestCluster;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.boot.Banner;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.support.GenericApplicationContext;

/** Runs the recipe in Spring Boot, through an outage of its cluster. */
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

    @Test
    void reportsItsHealthAndItsMeters() throws Exception {
        Handler handler = input -> List.of(Message.of("shop/invoices", input.message().payload()));
        var application = new SpringApplicationBuilder(BillingService.class).bannerMode(Banner.Mode.OFF)
                .initializers((GenericApplicationContext context) -> {
                    context.registerBean(DialOptions.class, cluster::dialOptions);
                    context.registerBean(Handler.class, () -> handler);
                });

        Client client;
        try (var context = application.run()) {
            client = context.getBean(Client.class);
            BillingService service = context.getBean(BillingService.class);
            var meters = new SimpleMeterRegistry();
            service.bindTo(meters); // Spring Boot's actuator does that

            cluster.client().publish(Message.of("shop/orders/7", "order"));
            awaitThat(() -> meters.get("chorale.handled").functionCounter().count() >= 1);
            awaitThat(() -> meters.get("chorale.lag").gauge().value() == 0);
            awaitThat(() -> service.health().getStatus().equals(Status.UP));

            cluster.kill(0);
            awaitThat(() -> service.health().getStatus().equals(Status.DOWN));
            cluster.restart();
            awaitThat(() -> service.health().getStatus().equals(Status.UP));
        }
        assertEquals(State.CLOSED, client.state());
        assertEquals(1, cluster.client().load("shop/invoices").messages().size());
    }
}
