package chorale;

/**
 * A position and its seq.
 *
 * <p>A node sends one position for a whole batch. Most programs save few positions, so that of a message in a batch is
 * only computed when it is asked for.
 *
 * @param text the position, or that of the batch
 * @param inBatch whether the text belongs to a batch that contains the seq
 */
record Mark(String text, long seq, boolean inBatch) {
    Mark(String position, long seq) {
        this(position, seq, false);
    }

    String position() {
        return inBatch ? Positions.withSeq(text, seq) : text;
    }
}
