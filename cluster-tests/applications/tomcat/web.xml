<?xml version="1.0" encoding="UTF-8"?>
<web-app xmlns="https://jakarta.ee/xml/ns/jakartaee" version="6.0">
  <distributable />
  <security-constraint>
    <web-resource-collection>
      <web-resource-name>account</web-resource-name>
      <url-pattern>/account</url-pattern>
    </web-resource-collection>
    <auth-constraint>
      <role-name>tomcat</role-name>
    </auth-constraint>
  </security-constraint>
  <login-config>
    <auth-method>FORM</auth-method>
    <form-login-config>
      <form-login-page>/form</form-login-page>
      <form-error-page>/form</form-error-page>
    </form-login-config>
  </login-config>
  <security-role>
    <role-name>tomcat</role-name>
  </security-role>
  <error-page>
    <error-code>409</error-code>
    <location>/error</location>
  </error-page>
</web-app>
