import chorale.Client;
import chorale.Message;
import chorale.SubscribeOptions;

public class Hello {
    public static void main(String[] addresses) {
        try (var client = Client.dial(addresses)) {
            client.publish(Message.of("maven", "hello"));
            for (var message : client.subscribe(new SubscribeOptions("maven").untilTip()).messages()) {
                System.out.println(message.topic() + " " + message.text());
            }
        }
    }
}
