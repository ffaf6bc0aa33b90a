package replica.tomcat;

import java.nio.ByteBuffer;
import java.util.Arrays;

/**
 * What follows the serialised object of a mutable attribute.
 *
 * <p>The identity is eight random bytes and a tag. It stays while the object changes, and two
 * attributes with one object share it. A change in place adds its base, which is a version of
 * {@link Precedence}, and then repeats the identity, so that every value ends with it.
 */
final class StoredValue {
    private static final int IDENTITY_TAG = 0xff1de271;
    private static final int IDENTITY_BYTES = Long.BYTES + Integer.BYTES;
    private static final int BASE_BYTES = Long.BYTES + IDENTITY_BYTES;

    private StoredValue() {}

    static byte[] withIdentity(byte[] object, long identity) {
        ByteBuffer bytes = ByteBuffer.allocate(object.length + IDENTITY_BYTES);
        return bytes.put(object).putLong(identity).putInt(IDENTITY_TAG).array();
    }

    static byte[] withBase(byte[] value, long base) {
        ByteBuffer bytes = ByteBuffer.allocate(value.length + BASE_BYTES).put(value).putLong(base);
        return bytes.put(value, value.length - IDENTITY_BYTES, IDENTITY_BYTES).array();
    }

    /** Returns null for bytes without an identity. */
    static Long identityIn(byte[] value) {
        return value == null ? null : identityBefore(value, value.length);
    }

    static boolean isChangeInPlace(byte[] value) {
        Long identity = identityIn(value);
        return identity != null && identity.equals(identityBefore(value, value.length - BASE_BYTES));
    }

    static long baseIn(byte[] changeInPlace) {
        return ByteBuffer.wrap(changeInPlace).getLong(changeInPlace.length - BASE_BYTES);
    }

    static int lengthWithoutBase(byte[] value) {
        return isChangeInPlace(value) ? value.length - BASE_BYTES : value.length;
    }

    /** Compares the objects and their identities. */
    static boolean areEqual(byte[] one, byte[] other) {
        return one != null && other != null
                && Arrays.equals(one, 0, lengthWithoutBase(one), other, 0, lengthWithoutBase(other));
    }

    private static Long identityBefore(byte[] value, int end) {
        if (end < IDENTITY_BYTES) {
            return null;
        }
        ByteBuffer bytes = ByteBuffer.wrap(value, end - IDENTITY_BYTES, IDENTITY_BYTES);
        long identity = bytes.getLong();
        return bytes.getInt() == IDENTITY_TAG ? Long.valueOf(identity) : null;
    }
}
