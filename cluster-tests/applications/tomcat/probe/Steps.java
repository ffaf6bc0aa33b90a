import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.StringJoiner;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;

/** What one request does with its session. A step is `VERB`, `VERB:NAME` or `VERB:NAME:VALUE`. */
final class Steps {
    /** Behaves like an element that a worker thread appends to its list at the worst moment. */
    private static final class Busy implements Serializable {
        private static final long serialVersionUID = 1L;
        private final transient List<Object> list;
        private transient volatile boolean isWorking = true;

        Busy(List<Object> list) {
            this.list = list;
        }

        private void writeObject(ObjectOutputStream output) throws IOException {
            output.defaultWriteObject();
            if (isWorking) {
                list.add("more");
                list.remove("more");
            }
        }

        @Override
        public String toString() {
            return "job";
        }
    }

    /** Behaves like a class that names an optional library, which the application lacks. */
    private static final class Unlinked implements Serializable {
        private static final long serialVersionUID = 1L;

        private void writeObject(ObjectOutputStream output) {
            throw new NoClassDefFoundError("optional/Library");
        }
    }

    private static final int HOLD_SECONDS_MAX = 60;

    private final Application application;
    private final HttpServletRequest request;
    private final HttpServletResponse response;
    private final StringJoiner answers = new StringJoiner(" ");
    private HttpSession session;
    private boolean hasAnswered;

    Steps(Application application, HttpServletRequest request, HttpServletResponse response) {
        this.application = application;
        this.request = request;
        this.response = response;
    }

    void run(List<String> steps) {
        try {
            session = request.getSession(false);
            for (String step : steps) {
                String[] words = (step + "::").split(":", -1);
                if (session == null && !words[0].endsWith("create")) {
                    answers.add("nobody");
                    break;
                }
                try {
                    take(words[0], words[1], words[2]);
                } catch (IllegalArgumentException | IllegalStateException e) {
                    answers.add(e.getClass().getSimpleName());
                }
            }
            if (!hasAnswered) {
                response.getWriter().print(answers);
            }
        } catch (RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw new IllegalStateException(e);
        }
    }

    void take(String verb) throws Exception {
        take(verb, "", "");
    }

    private void take(String verb, String name, String value) throws Exception {
        if (!read(verb, name) && !write(verb, name, value) && !control(verb, name)) {
            respond(verb);
        }
    }

    private boolean read(String verb, String name) throws Exception {
        switch (verb) {
            case "get":
                return answer(session.getAttribute(name));
            case "length":
                Object text = session.getAttribute(name);
                return answer(text == null ? null : text.toString().length());
            case "poll":
                List<?> list = (List<?>) session.getAttribute(name);
                synchronized (list) {
                    return answer(list.size());
                }
            case "names":
                return answer(new TreeSet<>(Collections.list(session.getAttributeNames())));
            case "same":
                return answer(session.getAttribute(name) == session.getAttribute("twin"));
            case "state":
                answer("new=" + session.isNew() + " interval=" + session.getMaxInactiveInterval());
                answer("valid=" + request.isRequestedSessionIdValid());
                return answer(session.getCreationTime() <= session.getLastAccessedTime());
            case "created":
                return answer(session.getCreationTime());
            case "await":
                application.held.release();
                Probe.await("the attribute comes", () -> session.getAttribute(name) != null);
                return answer(session.getAttribute(name));
            default:
                return false;
        }
    }

    @SuppressWarnings("unchecked")
    private boolean write(String verb, String name, String value) {
        switch (verb) {
            case "set":
                return set(name, value.isEmpty() ? null : value);
            case "fill":
                return set(name, "x".repeat(Integer.parseInt(value)));
            case "badge":
                Application.Badge badge = new Application.Badge();
                badge.items.add(value);
                return set(name, badge);
            case "add":
                return ((Application.Badge) session.getAttribute(name)).items.add(value);
            case "sample":
                return set(name, ChangesInPlace.create(name));
            case "alter":
                ChangesInPlace.alter(name, session.getAttribute(name));
                return true;
            case "again":
                return set(name, session.getAttribute(name));
            case "twin":
                return set("twin", session.getAttribute(name));
            case "object":
                return set(name, new Object());
            case "inner":
                return set(name, new ArrayList<>(List.of(new StringJoiner("").add(value))));
            case "nest":
                return set("twin", new ArrayList<>(List.of(session.getAttribute(name))));
            case "unnest":
                return set("twin", ((List<Object>) session.getAttribute("twin")).get(0));
            case "job":
                return set(name, new ArrayList<>());
            case "work":
                List<Object> list = (List<Object>) session.getAttribute(name);
                return list.add(new Busy(list));
            case "unlinked":
                return ((List<Object>) session.getAttribute(name)).add(new Unlinked());
            case "rest":
                ((Busy) ((List<Object>) session.getAttribute(name)).get(0)).isWorking = false;
                return true;
            case "remove":
                session.removeAttribute(name);
                return true;
            default:
                return false;
        }
    }

    private boolean control(String verb, String name) throws Exception {
        switch (verb) {
            case "create":
                session = request.getSession();
                return true;
            case "page":
                application.pages.get(name).show(session, this);
                return true;
            case "commit":
                response.flushBuffer();
                return true;
            case "try-create":
                try {
                    session = request.getSession();
                    response.flushBuffer();
                    session.setMaxInactiveInterval(1);
                } catch (RuntimeException | IOException e) {
                    answer("caught");
                }
                return true;
            case "admit":
                if (application.registry.containsValue(name)) {
                    return answer("locked");
                }
                application.registry.put(session.getId(), name);
                return answer("admitted");
            case "timeout":
                session.setMaxInactiveInterval(Integer.parseInt(name));
                return true;
            case "rotate":
                request.changeSessionId();
                return true;
            case "invalidate":
                session.invalidate();
                return true;
            case "logout":
                request.logout();
                return true;
            case "hold":
                application.held.release();
                Probe.require(application.released.tryAcquire(HOLD_SECONDS_MAX, TimeUnit.SECONDS),
                        "the request was never released");
                return true;
            default:
                return false;
        }
    }

    /** The ways in which a response leaves before the servlet returns. */
    private void respond(String way) throws IOException, ServletException {
        hasAnswered = true;
        switch (way) {
            case "flush":
                response.setContentLength(2);
                response.getWriter().print("ok");
                response.flushBuffer();
                break;
            case "close":
                response.getWriter().close();
                break;
            case "large":
                response.getOutputStream().write(new byte[100_000]);
                break;
            case "redirect":
                response.sendRedirect("form");
                break;
            case "forward":
                request.getRequestDispatcher("/form").forward(request, response);
                break;
            default:
                throw new ServletException("no such step: " + way);
        }
    }

    private boolean set(String name, Object value) {
        session.setAttribute(name, value);
        return true;
    }

    boolean answer(Object answer) {
        answers.add(String.valueOf(answer));
        return true;
    }
}
