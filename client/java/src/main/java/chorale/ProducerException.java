package chorale;

/** The cluster doesn't accept the producer's next number. This ends a publisher that has a name. */
public class ProducerException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public ProducerException(String code, String message) {
        super(code, message);
    }
}
