package replica.tomcat;

import java.io.Externalizable;
import java.io.IOException;
import java.io.Serializable;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.Timestamp;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Date;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.UUID;
import java.util.Vector;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;

/**
 * What each mutable object inside of a value refers to at one moment. Comparing these references
 * shows that the value is unchanged, and costs far less than serialising the value.
 *
 * <p>This works for the common collections, and for classes that leave their serialisation to Java.
 * Neither comparing nor serialising such a value waits for a lock.
 */
final class ObjectState {
    /** The state of a value that only serialisation can examine. This state is never current. */
    static final ObjectState OPAQUE = new ObjectState();

    /** During one serialisation, another thread may change a value and then undo the change. */
    private static final int CONFIRMATIONS_MIN = 2;

    private static final Set<Class<?>> IMMUTABLE_CLASSES = Set.of(String.class, Boolean.class,
            Character.class, Byte.class, Short.class, Integer.class, Long.class, Float.class,
            Double.class, BigInteger.class, BigDecimal.class, UUID.class, Locale.class,
            Instant.class, LocalDate.class, LocalDateTime.class,
            String.CASE_INSENSITIVE_ORDER.getClass(), Collections.reverseOrder().getClass());

    /**
     * The collections and maps that hold only their elements and a comparator, by name because many
     * are private. In a stream, CollSer and SerializationProxy stand for List.of and EnumSet.
     */
    private static final String COLLECTIONS = "java.util.(ArrayList|LinkedList|ArrayDeque|EnumMap"
            + "|(Hash|LinkedHash|Tree)(Map|Set)|(Regular|Jumbo)EnumSet|EnumSet.SerializationProxy"
            + "|Arrays.ArrayList|ImmutableCollections.*|CollSer|Collections.(Empty|Singleton|Unmodif).*"
            + "|concurrent.(ConcurrentHashMap|ConcurrentLinked(Queue|Deque)|CopyOnWriteArray(List|Set)))";

    private static final ClassValue<Boolean> IS_COLLECTION =
            cached(type -> type.getName().matches(COLLECTIONS));
    private static final ClassValue<List<Field>> SERIALISED_FIELDS = cached(ObjectState::findFields);

    /** Whether the serialisation of a class runs other code than that of a common collection. */
    static final ClassValue<Boolean> WRITES_ITSELF = cached(ObjectState::writesItself);

    /** The mutable objects, and at the same index their parts, or the copy of a {@code byte[]}. */
    private final List<Object> objects = new ArrayList<>();
    private final List<Object> parts = new ArrayList<>();

    private final AtomicInteger confirmations = new AtomicInteger();

    private ObjectState() {}

    static boolean isMutable(Object value) {
        return value != null && !IMMUTABLE_CLASSES.contains(value.getClass())
                && !(value instanceof Enum);
    }

    static ObjectState of(Object value) {
        ObjectState state = new ObjectState();
        Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        seen.add(value);
        state.objects.add(value);
        for (int i = 0; i < state.objects.size(); i++) {
            Object object = state.objects.get(i);
            if (object instanceof byte[]) {
                state.parts.add(((byte[]) object).clone());
                continue;
            }
            Object[] found = isWrapper(object) && !state.addWrapped(object) ? null : partsOf(object);
            if (found == null) {
                return OPAQUE;
            }
            state.parts.add(found);
            for (Object part : found) {
                if (isMutable(part) && seen.add(part)) {
                    state.objects.add(part);
                }
            }
        }
        return state;
    }

    /** False means that the value may have changed. */
    boolean isCurrent() {
        for (int i = 0; i < objects.size(); i++) {
            Object object = objects.get(i);
            boolean isSame = object instanceof byte[]
                    ? Arrays.equals((byte[]) parts.get(i), (byte[]) object)
                    : areSame((Object[]) parts.get(i), partsOf(object));
            if (!isSame) {
                return false;
            }
        }
        return this != OPAQUE;
    }

    /** Notes that the value has just been serialised to the bytes that the caller knows. */
    void confirm() {
        if (isCurrent()) {
            confirmations.incrementAndGet();
        }
    }

    boolean isConfirmed() {
        return confirmations.get() >= CONFIRMATIONS_MIN;
    }

    private static boolean isWrapper(Object object) {
        return object.getClass().getName().startsWith("java.util.Collections$Unmodifiable");
    }

    /** Only a stream sees what a wrapper hides. Returns false if that collection may take a lock. */
    private boolean addWrapped(Object wrapper) {
        int index = objects.size();
        try {
            ValueCodec.write(wrapper, part -> {
                if (isWrapper(part)) {
                    return part;
                }
                objects.add(part);
                return null;
            });
            return IS_COLLECTION.get(objects.get(index).getClass());
        } catch (IOException | RuntimeException | LinkageError e) {
            return false;
        }
    }

    private static boolean areSame(Object[] before, Object[] now) {
        if (now == null || now.length != before.length) {
            return false;
        }
        for (int i = 0; i < before.length; i++) {
            Object part = before[i];
            // Each read of a primitive field may make a new box.
            if (part != now[i] && (part == null || isMutable(part) || !part.equals(now[i]))) {
                return false;
            }
        }
        return true;
    }

    /** Returns null if the parts are unknown, or if another thread is changing the object. */
    private static Object[] partsOf(Object object) {
        Class<?> type = object.getClass();
        try {
            if (IS_COLLECTION.get(type) || (type == Vector.class && Thread.holdsLock(object))) {
                return elementsOf(object);
            } else if (type == Date.class || type == Timestamp.class) {
                return new Object[] {((Date) object).toInstant()};
            } else if (object instanceof Object[]) {
                return ((Object[]) object).clone();
            }
            return fieldValues(object);
        } catch (IllegalAccessException | RuntimeException | LinkageError e) {
            return null;
        }
    }

    private static Object[] elementsOf(Object collection) {
        List<Object> found = new ArrayList<>();
        if (collection instanceof Map) {
            found.add(collection instanceof SortedMap ? ((SortedMap<?, ?>) collection).comparator() : null);
            ((Map<?, ?>) collection).forEach((key, value) -> Collections.addAll(found, key, value));
        } else if (collection instanceof SortedSet) {
            found.add(((SortedSet<?>) collection).comparator());
            found.addAll((SortedSet<?>) collection);
        } else if (collection instanceof Collection) {
            return ((Collection<?>) collection).toArray();
        }
        return found.toArray();
    }

    private static Object[] fieldValues(Object object) throws IllegalAccessException {
        List<Field> fields = SERIALISED_FIELDS.get(object.getClass());
        if (fields == null) {
            return null;
        }
        Object[] values = new Object[fields.size()];
        for (int i = 0; i < values.length; i++) {
            values[i] = fields.get(i).get(object);
        }
        return values;
    }

    /** Returns null unless readable fields alone decide how an object is serialised. */
    private static List<Field> findFields(Class<?> type) {
        if (!Serializable.class.isAssignableFrom(type) || WRITES_ITSELF.get(type)) {
            return null;
        }
        List<Field> fields = new ArrayList<>();
        Class<?> level = type;
        while (Serializable.class.isAssignableFrom(level)) {
            // Java's own classes and the arrays of primitives are in a module, which hides fields.
            if (level.getModule().isNamed()) {
                return null;
            }
            for (Field field : level.getDeclaredFields()) {
                if (field.getName().equals("serialPersistentFields")) {
                    return null;
                }
                if ((field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0) {
                    field.setAccessible(true);
                    fields.add(field);
                }
            }
            level = level.getSuperclass();
        }
        return fields;
    }

    private static boolean writesItself(Class<?> type) {
        if (type == null || IS_COLLECTION.get(type)) {
            return false;
        }
        for (Method method : type.getDeclaredMethods()) {
            if (method.getName().equals("writeObject") || method.getName().equals("writeReplace")) {
                return true;
            }
        }
        return Externalizable.class.isAssignableFrom(type) || writesItself(type.getSuperclass());
    }

    static <T> ClassValue<T> cached(Function<Class<?>, T> property) {
        return new ClassValue<>() {
            @Override
            protected T computeValue(Class<?> type) {
                return property.apply(type);
            }
        };
    }
}
