package conclave;

/** An owned slot: the leadership of the election {@code NAME/index}. Its loop resigns it. */
public final class Slot extends Leadership {
  private final int index;

  Slot(Contest.Won won) {
    super(won);
    index = Integer.parseInt(name().substring(name().lastIndexOf('/') + 1));
  }

  /** At least 0, and less than the count. */
  public int index() {
    return index;
  }
}
