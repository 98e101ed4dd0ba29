// Place orders and ship them with sqlite-jdbc.
// Run: java --enable-native-access=ALL-UNNAMED -cp sqlite-jdbc.jar Orders.java PATH/TO/msg.so
import java.sql.Connection;
import java.sql.SQLException;
import org.sqlite.SQLiteConfig;

public class Orders {
  record Job(String id, String token, String item) {}

  /** Runs a statement and closes it. JDBC leaves a SELECT running until it is closed. */
  static void execute(Connection db, String sql, String... parameters) throws SQLException {
    try (var statement = db.prepareStatement(sql)) {
      for (int i = 0; i < parameters.length; i++) {
        statement.setString(i + 1, parameters[i]);
      }
      statement.execute();
    }
  }

  static void placeOrder(Connection db, String item) throws SQLException {
    execute(db, "INSERT INTO orders VALUES (?)", item);
    execute(db, "INSERT INTO msg_jobs(topic, value) VALUES ('orders.new', ?)", item);
  }

  static Job claim(Connection db) throws SQLException {
    try (var statement = db.createStatement();
        var row = statement.executeQuery("SELECT id, token, value FROM msg_claim('orders.new')")) {
      return row.next() ? new Job(row.getString(1), row.getString(2), row.getString(3)) : null;
    }
  }

  public static void main(String[] args) throws SQLException {
    var config = new SQLiteConfig();
    config.enableLoadExtension(true);
    try (var db = config.createConnection("jdbc:sqlite:shop.db")) {
      execute(db, "SELECT load_extension(?)", args[0]);
      execute(db, "PRAGMA journal_mode = wal");
      execute(db, "CREATE TABLE IF NOT EXISTS orders(item TEXT)");
      execute(db, "CREATE TABLE IF NOT EXISTS shipments(item TEXT)");

      db.setAutoCommit(false);
      placeOrder(db, "tea");
      placeOrder(db, "milk");
      db.commit();
      placeOrder(db, "coffee");
      db.rollback(); // This undoes the order and its job.
      db.setAutoCommit(true);

      for (var job = claim(db); job != null; job = claim(db)) {
        db.setAutoCommit(false);
        execute(db, "INSERT INTO shipments VALUES (?)", job.item());
        execute(db, "INSERT INTO msg_acks(id, token) VALUES (?, ?)", job.id(), job.token());
        db.commit();
        db.setAutoCommit(true);
        System.out.println("shipped " + job.item());
      }
    }
  }
}
