import java.sql.DriverManager;

/** Counts the orders, with DATABASE_URL as it is. */
public class Count {
    public static void main(String[] args) throws Exception {
        try (var c = DriverManager.getConnection(System.getenv("DATABASE_URL"))) {
            var rows = c.createStatement().executeQuery("select count(*) from orders");
            rows.next();
            System.out.println(rows.getInt(1));
        }
    }
}
