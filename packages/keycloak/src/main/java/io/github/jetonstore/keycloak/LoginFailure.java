package io.github.jetonstore.keycloak;

import org.keycloak.models.UserLoginFailureModel;

/** Keycloak's model of a user's failed login attempts. */
final class LoginFailure implements UserLoginFailureModel {
  private final String id;
  private final Document<LoginFailureData> document;

  LoginFailure(String id, Document<LoginFailureData> document) {
    this.id = id;
    this.document = document;
  }

  private LoginFailureData data() {
    return document.lastValue();
  }

  @Override
  public String getId() {
    return id;
  }

  @Override
  public String getUserId() {
    return data().user;
  }

  @Override
  public int getFailedLoginNotBefore() {
    return data().notBefore;
  }

  @Override
  public void setFailedLoginNotBefore(int notBefore) {
    document.change(data -> data.notBefore = notBefore);
  }

  @Override
  public int getNumFailures() {
    return data().failures;
  }

  @Override
  public void incrementFailures() {
    document.change(data -> data.failures++);
  }

  @Override
  public int getNumTemporaryLockouts() {
    return data().temporaryLockouts;
  }

  @Override
  public void incrementTemporaryLockouts() {
    document.change(data -> data.temporaryLockouts++);
  }

  @Override
  public int getNumSecondaryAuthFailures() {
    return data().secondaryFailures;
  }

  @Override
  public void incrementSecondaryAuthFailures() {
    document.change(data -> data.secondaryFailures++);
  }

  @Override
  public void clearFailures() {
    document.change(LoginFailureData::clear);
  }

  @Override
  public void clearPrimaryAndSecondaryAuthFailures() {
    document.change(
        data -> {
          data.clear();
          data.secondaryFailures = 0;
        });
  }

  @Override
  public long getLastFailure() {
    return data().lastFailureMs;
  }

  @Override
  public void setLastFailure(long lastFailure) {
    document.change(data -> data.lastFailureMs = lastFailure);
  }

  @Override
  public String getLastIPFailure() {
    return data().lastIp;
  }

  @Override
  public void setLastIPFailure(String ip) {
    document.change(data -> data.lastIp = ip);
  }
}
