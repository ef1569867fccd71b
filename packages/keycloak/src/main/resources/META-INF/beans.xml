<?xml version="1.0" encoding="UTF-8"?>
<!-- Keycloak finds health checks and error handlers only in archives with this file. -->
<beans xmlns="https://jakarta.ee/xml/ns/jakartaee"/>
