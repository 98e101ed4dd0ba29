// Place orders through a HikariCP pool. Each order commits together with its event for MongoDB.
// Put the jars of sqlite-jdbc, HikariCP, slf4j-api and an slf4j provider into lib, and the server's
// address into MSG_TARGET.
// Run: java --enable-native-access=ALL-UNNAMED -cp 'lib/*' PooledOrders.java PATH/TO/msg.so tea milk
import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.sqlite.SQLiteConnection;
import org.sqlite.SQLiteDataSource;

public class PooledOrders {
  /** Prepares every new connection. HikariCP's connectionInitSql could run only one statement. */
  static class QueueDataSource extends SQLiteDataSource {
    private final String extension;
    private final String target;

    QueueDataSource(String file, String extension, String target) {
      this.extension = extension;
      this.target = target;
      setUrl("jdbc:sqlite:" + file);
      setLoadExtension(true);
      setJournalMode("WAL");
      setBusyTimeout(30_000);
    }

    @Override // getConnection() without arguments calls this method too.
    public SQLiteConnection getConnection(String user, String password) throws SQLException {
      var db = super.getConnection(user, password);
      try {
        execute(db, "SELECT load_extension(?)", extension);
        execute(db, "SELECT msg_open(?)", target);
        return db;
      } catch (SQLException error) {
        db.close();
        throw error;
      }
    }
  }

  /** Runs a statement and closes it. JDBC leaves a SELECT running until it is closed. */
  static void execute(Connection db, String sql, String... parameters) throws SQLException {
    try (var statement = db.prepareStatement(sql)) {
      for (int i = 0; i < parameters.length; i++) {
        statement.setString(i + 1, parameters[i]);
      }
      statement.execute();
    }
  }

  static HikariDataSource openPool(String extension) {
    // The address can contain a password, so it belongs neither on a command line nor in a log.
    var target = Objects.requireNonNull(System.getenv("MSG_TARGET"), "MSG_TARGET is not set.");
    var config = new HikariConfig();
    config.setDataSource(new QueueDataSource("shop.db", extension, target));
    config.setMaximumPoolSize(4);
    return new HikariDataSource(config);
  }

  static void placeOrder(HikariDataSource pool, String item) throws SQLException {
    try (var db = pool.getConnection()) {
      db.setAutoCommit(false);
      try {
        execute(db, "INSERT INTO orders VALUES (?)", item);
        execute(db, "INSERT INTO msg_messages(topic, value) VALUES ('order.placed', ?)", item);
        db.commit();
      } catch (SQLException error) {
        try {
          db.rollback();
        } catch (SQLException second) {
          // SQLite has ended the transaction itself, as it does when a commit fails on MongoDB.
          // The driver would not begin another one, so the connection must not be used again.
          pool.evictConnection(db);
          error.addSuppressed(second);
        }
        throw error;
      }
    }
  }

  public static void main(String[] args) throws SQLException, InterruptedException {
    try (var pool = openPool(args[0])) {
      try (var db = pool.getConnection()) {
        execute(db, "CREATE TABLE IF NOT EXISTS orders(item TEXT)");
      }
      var requests = Executors.newFixedThreadPool(8); // These stand for a web server's threads.
      for (var item : Arrays.copyOfRange(args, 1, args.length)) {
        requests.execute(() -> {
          try {
            placeOrder(pool, item);
            System.out.println("placed " + item);
          } catch (SQLException error) {
            System.out.println("could not place " + item + ": " + error.getMessage());
          }
        });
      }
      requests.shutdown();
      requests.awaitTermination(1, TimeUnit.HOURS);
    }
  }
}
