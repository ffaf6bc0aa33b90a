package replica.tomcat;

import static replica.tomcat.SessionRecord.SERIALISED_NULL;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Lets setAttribute and removeAttribute win over a change in place, in whichever order the nodes
 * get the writes. This takes no lock, so it also holds across a partition.
 *
 * <p>A session is a hash on the nodes, and the last write to each field wins. An application
 * changes an attribute by a <i>call</i> of setAttribute or removeAttribute, or <i>in place</i>, as
 * in {@code cart.add(item)}. The manager finds a change in place later, and writes the whole
 * object. With only one field, a slow request could thus bring back a cart that another request has
 * replaced.
 *
 * <p>So a call also writes a second field, the attribute's <i>guard</i> ({@link Fields#GUARD}), if
 * the old value was mutable or the attribute has a guard already. The guard holds a new
 * <i>version</i> and the call's value, or no value for a removal. A change in place goes only to
 * the attribute's own field, with a <i>base</i>: the version that its Tomcat has last read or
 * written, or 0 without a guard. Each Tomcat has one Precedence for each session.
 *
 * <p>Invariant: while an attribute has a guard, readers accept a change in place only if its base
 * equals the guard's version. Otherwise the guard <i>overrules</i> the field: readers take the
 * guard's value, or see no attribute. A guard overrules nothing else, so an absent field and a
 * value without a base count as they are. A guard protects only its call: changes in place still
 * overwrite each other in the field, whatever their bases are.
 *
 * <p>A guard that overrules nothing is <i>spare</i>. Deleting it changes no present value, but lets
 * a late change in place count again. Only a full session and {@link #REMOVALS_MAX} delete guards.
 *
 * <p>Example: Tomcats A and B have read a cart without a guard. A calls setAttribute with an empty
 * cart. It writes a guard with version 7 and that cart, and {@link #PLACEHOLDER} to the field. B
 * adds a book to the old cart, and writes the field with base 0. Whichever write to the field wins,
 * its base is not 7, so all readers get the empty cart. B's next request reads version 7, and adds
 * a pen. This change has base 7, so readers get a cart with only the pen, and the guard is spare.
 */
final class Precedence {
    /** An application that keeps inventing names must not fill its sessions with guards. */
    static final int REMOVALS_MAX = 100;

    private static final int HEADER_BYTES = SERIALISED_NULL.length + Long.BYTES;

    /**
     * Stands in the attribute's field after a call, so that the value is stored only once. It has
     * the form of a change in place with base 0. No guard has that version, so each guard overrules
     * it.
     */
    private static final byte[] PLACEHOLDER =
            StoredValue.withBase(StoredValue.withIdentity(SERIALISED_NULL, 0), 0);

    /** The version of each guard. Versions grow by random steps, so those of parallel calls differ. */
    private final Map<String, Long> versions = new HashMap<>();

    /** The names of the spare guards, each with true if it is the guard of a removal. */
    private final Map<String, Boolean> spare = new HashMap<>();

    /**
     * Applies the invariant to {@code fields}, the whole hash as the node has sent it. Returns the
     * attribute fields whose guard has a version that is new to this Tomcat.
     */
    Set<String> resolve(Map<String, byte[]> fields) {
        Set<String> renewed = new HashSet<>();
        versions.keySet().retainAll(fields.keySet());
        spare.clear();
        for (String guard : List.copyOf(fields.keySet())) {
            byte[] bytes = fields.get(guard);
            if (!guard.startsWith(Fields.GUARD) || bytes.length < HEADER_BYTES) {
                continue;
            }
            String field = Fields.ATTRIBUTE + Fields.nameIn(guard);
            Long version = ByteBuffer.wrap(bytes).getLong(SERIALISED_NULL.length);
            if (!version.equals(versions.put(guard, version))) {
                renewed.add(field);
            }
            byte[] value = fields.get(field);
            if (!StoredValue.isChangeInPlace(value) || StoredValue.baseIn(value) == version) {
                spare.put(guard, bytes.length == HEADER_BYTES);
            } else if (bytes.length == HEADER_BYTES) {
                fields.remove(field);
            } else {
                fields.put(field, Arrays.copyOfRange(bytes, HEADER_BYTES, bytes.length));
            }
        }
        return renewed;
    }

    /** Appends the base to {@code value}, which is a change in place. */
    byte[] markInPlace(String field, byte[] value) {
        return StoredValue.withBase(value, versions.getOrDefault(Fields.guardOf(field), 0L));
    }

    /**
     * Adds a guard to {@code values}, the fields about to be written, if the call on {@code field}
     * needs one. For a removal, {@code values} lacks {@code field}, and the caller deletes that
     * field.
     */
    void guard(String field, boolean wasMutable, Map<String, byte[]> values) {
        String guard = Fields.guardOf(field);
        if (field.startsWith(Fields.ATTRIBUTE) && (wasMutable || versions.containsKey(guard))) {
            byte[] value = values.getOrDefault(field, new byte[0]);
            long latest = versions.isEmpty() ? 0 : Collections.max(versions.values());
            long version = latest + ThreadLocalRandom.current().nextInt(1, Integer.MAX_VALUE);
            ByteBuffer bytes = ByteBuffer.allocate(HEADER_BYTES + value.length);
            values.put(guard, bytes.put(SERIALISED_NULL).putLong(version).put(value).array());
            versions.put(guard, version);
            // Near REMOVALS_MAX, takeSurplus on another Tomcat may be deleting a spare guard of
            // this name. The value then stays in the attribute's field too, where it survives that.
            boolean isNearBound = Collections.frequency(spare.values(), true) > REMOVALS_MAX / 2;
            if (value.length == 0 || (isNearBound && spare.containsKey(guard))) {
                spare.put(guard, value.length == 0);
            } else {
                spare.remove(guard);
                values.put(field, PLACEHOLDER);
            }
        }
    }

    /** The guards to delete when a session is full. */
    Set<String> spareGuards() {
        return spare.keySet();
    }

    /** Forgets the guards of the oldest removals if there are too many, and returns those to delete. */
    List<String> takeSurplus() {
        List<String> removals = new ArrayList<>(spare.keySet());
        removals.removeIf(guard -> !spare.get(guard));
        removals.sort(Comparator.comparing(versions::get));
        List<String> oldest = removals.subList(0, Math.max(0, removals.size() - REMOVALS_MAX));
        oldest.forEach(spare::remove);
        oldest.forEach(versions::remove);
        return oldest;
    }
}
