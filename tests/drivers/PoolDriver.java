// Lets test_java.py choose the connection on which examples/java/PooledOrders.java places an order.
// Each line of the input is "NUMBER ping" or "NUMBER ITEM". The answer is the identity of that
// connection, followed by "ok" or by the error's code and text.
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Scanner;
import java.util.TreeMap;
import org.sqlite.SQLiteConnection;

public class PoolDriver {
  /** Borrows all the other connections, so that the pool can hand out only the chosen one. */
  static String run(HikariDataSource pool, int number, String command) throws SQLException {
    var borrowed = new TreeMap<String, Connection>();
    for (int i = 0; i < pool.getMaximumPoolSize(); i++) {
      var db = pool.getConnection();
      borrowed.put(db.unwrap(SQLiteConnection.class).toString(), db);
    }
    var chosen = borrowed.keySet().toArray(String[]::new)[number];
    try {
      if (command.equals("ping")) {
        PooledOrders.execute(borrowed.get(chosen), "SELECT msg_ping()");
      } else {
        borrowed.remove(chosen).close();
        PooledOrders.placeOrder(pool, command);
      }
      return chosen + " ok";
    } catch (SQLException error) {
      return chosen + " " + error.getErrorCode() + " " + error.getMessage();
    } finally {
      for (var db : borrowed.values()) {
        db.close();
      }
    }
  }

  public static void main(String[] args) throws SQLException {
    try (var pool = PooledOrders.openPool(args[0])) {
      for (var input = new Scanner(System.in); input.hasNext(); ) {
        System.out.println(run(pool, input.nextInt(), input.next()));
      }
    }
  }
}
