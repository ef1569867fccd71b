package io.github.jetonstore.spring;

import java.security.Principal;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Function;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.core.OAuth2AccessToken;
import org.springframework.security.oauth2.core.OAuth2DeviceCode;
import org.springframework.security.oauth2.core.OAuth2RefreshToken;
import org.springframework.security.oauth2.core.OAuth2Token;
import org.springframework.security.oauth2.core.OAuth2UserCode;
import org.springframework.security.oauth2.core.endpoint.OAuth2ParameterNames;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.core.oidc.endpoint.OidcParameterNames;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationCode;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.util.Assert;
import tools.jackson.core.JacksonException;
import tools.jackson.core.type.TypeReference;
import tools.jackson.databind.json.JsonMapper;

/**
 * Converts an authorization to and from JSON. Each write verifies that the JSON can be read back.
 */
final class AuthorizationFormat {
  private static final TypeReference<Map<String, Object>> MAP_TYPE = new TypeReference<>() {};

  /** The classes of an authorization's tokens, by the names of their types. */
  static final Map<String, Class<? extends OAuth2Token>> TOKENS =
      Map.of(
          OAuth2ParameterNames.CODE, OAuth2AuthorizationCode.class,
          OAuth2ParameterNames.ACCESS_TOKEN, OAuth2AccessToken.class,
          OAuth2ParameterNames.REFRESH_TOKEN, OAuth2RefreshToken.class,
          OidcParameterNames.ID_TOKEN, OidcIdToken.class,
          OAuth2ParameterNames.DEVICE_CODE, OAuth2DeviceCode.class,
          OAuth2ParameterNames.USER_CODE, OAuth2UserCode.class);

  private static final String MAPPER_CONFIGURATION_HINT =
      ". Give your class @JsonTypeInfo(use = Id.CLASS), and a constructor or setters for Jackson."
          + " Or define a JetonJsonMapper bean that can read it, the same in all instances";

  private final JsonMapper mapper;

  AuthorizationFormat(JsonMapper mapper) {
    this.mapper = mapper;
  }

  byte[] write(OAuth2Authorization authorization, RegisteredClient client) {
    try {
      byte[] text = mapper.writeValueAsBytes(toMap(authorization));
      OAuth2Authorization copy = parse(text, id -> client);
      // Verify the round trip, because Jackson silently skips a property that it can't set.
      Assert.state(
          Objects.equals(userName(authorization), userName(copy)), "the principal loses its name");
      return text;
    } catch (RuntimeException e) {
      throw new UnreadableAuthorizationException(
          "the authorization was not saved, because it can't be read back: "
              + e.getMessage()
              + MAPPER_CONFIGURATION_HINT,
          e);
    }
  }

  private static String userName(OAuth2Authorization authorization) {
    Object user = authorization.getAttribute(Principal.class.getName());
    return user instanceof Principal principal ? principal.getName() : null;
  }

  private static Map<String, Object> toMap(OAuth2Authorization authorization) {
    Map<String, Object> tokens = new LinkedHashMap<>();
    for (Class<? extends OAuth2Token> type : TOKENS.values()) {
      if (authorization.getToken(type) != null) {
        tokens.put(type.getSimpleName(), toMap(authorization.getToken(type)));
      }
    }

    Map<String, Object> json = new LinkedHashMap<>();
    json.put("id", authorization.getId());
    json.put("client", authorization.getRegisteredClientId());
    json.put("principal", authorization.getPrincipalName());
    json.put("grant", authorization.getAuthorizationGrantType().getValue());
    json.put("scopes", new ArrayList<>(authorization.getAuthorizedScopes()));
    json.put("attributes", authorization.getAttributes());
    json.put("tokens", tokens);
    return json;
  }

  private static Map<String, Object> toMap(OAuth2Authorization.Token<? extends OAuth2Token> token) {
    Map<String, Object> json = new LinkedHashMap<>();
    json.put("value", token.getToken().getTokenValue());
    json.put("issuedAt", token.getToken().getIssuedAt());
    json.put("expiresAt", token.getToken().getExpiresAt());
    json.put("metadata", copyCollections(token.getMetadata()));
    if (token.getToken() instanceof OAuth2AccessToken access) {
      json.put("type", access.getTokenType().getValue());
      json.put("scopes", new ArrayList<>(access.getScopes()));
    }
    return json;
  }

  /**
   * Copies the collections in a token's claims into plain collections. Jackson can't deserialize
   * collection views, such as a map's key set.
   */
  private static Object copyCollections(Object value) {
    if (value instanceof Map<?, ?> map) {
      Map<Object, Object> copy = new LinkedHashMap<>();
      map.forEach((key, item) -> copy.put(key, copyCollections(item)));
      return copy;
    }

    if (value instanceof Collection<?> items) {
      Collection<Object> copy = value instanceof Set ? new LinkedHashSet<>() : new ArrayList<>();
      items.forEach(item -> copy.add(copyCollections(item)));
      return copy;
    }
    return value;
  }

  /** Deserializes an authorization. {@code clients} finds a registered client by its id. */
  OAuth2Authorization read(byte[] text, Function<String, RegisteredClient> clients) {
    try {
      return parse(text, clients);
    } catch (JacksonException | ClassCastException e) {
      throw new UnreadableAuthorizationException(
          "a stored authorization can't be read: " + e.getMessage() + MAPPER_CONFIGURATION_HINT, e);
    }
  }

  private OAuth2Authorization parse(byte[] text, Function<String, RegisteredClient> clients) {
    Map<String, Object> json = mapper.readValue(text, MAP_TYPE);
    OAuth2Authorization.Builder authorization =
        OAuth2Authorization.withRegisteredClient(clients.apply((String) json.get("client")))
            .id((String) json.get("id"))
            .principalName((String) json.get("principal"))
            .authorizationGrantType(new AuthorizationGrantType((String) json.get("grant")))
            .authorizedScopes(stringSet(json.get("scopes")))
            .attributes(attributes -> attributes.putAll(map(json.get("attributes"))));

    for (Class<? extends OAuth2Token> type : TOKENS.values()) {
      Map<String, Object> token = map(map(json.get("tokens")).get(type.getSimpleName()));
      if (!token.isEmpty()) {
        authorization.token(token(type, token), all -> all.putAll(map(token.get("metadata"))));
      }
    }
    return authorization.build();
  }

  private static OAuth2Token token(Class<?> type, Map<String, Object> json) {
    String value = (String) json.get("value");
    Instant issuedAt = (Instant) json.get("issuedAt");
    Instant expiresAt = (Instant) json.get("expiresAt");
    Object claims = map(json.get("metadata")).get(OAuth2Authorization.Token.CLAIMS_METADATA_NAME);
    return switch (type.getSimpleName()) {
      case "OAuth2AuthorizationCode" -> new OAuth2AuthorizationCode(value, issuedAt, expiresAt);
      case "OAuth2RefreshToken" -> new OAuth2RefreshToken(value, issuedAt, expiresAt);
      case "OidcIdToken" -> new OidcIdToken(value, issuedAt, expiresAt, map(claims));
      case "OAuth2DeviceCode" -> new OAuth2DeviceCode(value, issuedAt, expiresAt);
      case "OAuth2UserCode" -> new OAuth2UserCode(value, issuedAt, expiresAt);
      default -> {
        var tokenType = new OAuth2AccessToken.TokenType((String) json.get("type"));
        yield new OAuth2AccessToken(
            tokenType, value, issuedAt, expiresAt, stringSet(json.get("scopes")));
      }
    };
  }

  @SuppressWarnings("unchecked") // toMap wrote this type
  private static Map<String, Object> map(Object value) {
    return value == null ? Map.of() : (Map<String, Object>) value;
  }

  @SuppressWarnings("unchecked") // toMap wrote this type
  private static Set<String> stringSet(Object value) {
    return new HashSet<>((List<String>) value);
  }
}
