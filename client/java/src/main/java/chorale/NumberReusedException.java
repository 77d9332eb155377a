package chorale;

/** A message differs from the one that an earlier publisher sent under the same number. */
public final class NumberReusedException extends ProducerException {
    private static final long serialVersionUID = 1;

    public NumberReusedException(String code, String message) {
        super(code, message);
    }
}
