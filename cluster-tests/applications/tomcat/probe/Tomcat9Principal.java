import java.util.List;
import org.apache.catalina.realm.GenericPrincipal;

/** The principal of a realm that somebody has written. Later Tomcats lack this constructor. */
public final class Tomcat9Principal extends GenericPrincipal {
    private static final long serialVersionUID = 1L;

    private final String department;

    public Tomcat9Principal(String password) {
        super("ada", password, List.of("user"));
        department = "";
    }

    @Override
    public String toString() {
        return super.toString() + department;
    }
}
