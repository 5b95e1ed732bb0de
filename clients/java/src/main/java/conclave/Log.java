package conclave;

/** The logger named {@code conclave}. A logger that throws does not affect the client. */
final class Log {
  private static final System.Logger LOGGER = System.getLogger("conclave");

  private Log() {}

  static void debug(String message) {
    log(System.Logger.Level.DEBUG, message, null);
  }

  static void warn(String message) {
    warn(message, null);
  }

  static void warn(String message, Throwable thrown) {
    log(System.Logger.Level.WARNING, message, thrown);
  }

  private static void log(System.Logger.Level level, String message, Throwable thrown) {
    try {
      LOGGER.log(level, message, thrown);
    } catch (Throwable e) {
      // There is nowhere left to report it.
    }
  }
}
