// Usage: java Client DATABASE. Speaks the protocol of tests/support/connection_process.py.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Scanner;

public class Client {
  public static void main(String[] arguments) throws SQLException {
    try (Connection db = DriverManager.getConnection("jdbc:sqlite:" + arguments[0])) {
      Scanner input = new Scanner(System.in);
      while (input.hasNextLine()) System.out.println(execute(db, input.nextLine()));
    }
  }

  static String execute(Connection db, String sql) {
    try (Statement statement = db.createStatement()) {
      var rows = new ArrayList<ArrayList<String>>();
      ResultSet result = statement.execute(sql) ? statement.getResultSet() : null;
      while (result != null && result.next()) {
        var row = new ArrayList<String>();
        for (int n = 1; n <= result.getMetaData().getColumnCount(); n++) row.add(json(result.getObject(n)));
        rows.add(row);
      }
      return "{\"rows\": " + rows + "}";
    } catch (SQLException error) {
      return "{\"error\": " + json(error.getMessage()) + "}";
    }
  }

  static String json(Object value) {
    if (!(value instanceof String text)) return String.valueOf(value);
    return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n") + '"';
  }
}
