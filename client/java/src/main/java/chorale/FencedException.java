package chorale;

/** Another publisher has taken over the producer. This one can't store anything more. */
public final class FencedException extends ProducerException {
    private static final long serialVersionUID = 1;

    public FencedException(String code, String message) {
        super(code, message);
    }
}
