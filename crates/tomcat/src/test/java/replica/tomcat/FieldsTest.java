package replica.tomcat;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class FieldsTest {
    @Test
    void aNameMayHaveColons() {
        assertEquals("a:b", Fields.nameIn("attribute:a:b"));
    }

    @Test
    void aNameCannotForgeALineOfTheLog() {
        assertEquals("attribute [a??SEVERE: b]", Fields.describe("attribute:a\r\nSEVERE: b"));
    }
}
