/** A database in which every user exists. */

const getUser = (id) => ({ id, name: id, email: `${id}@example.com`, emailVerified: null });

export const users = {
  getUser,
  getUserByEmail: (email) => getUser(email.split("@")[0]),
  getUserByAccount: () => null,
  createUser: (user) => user,
  updateUser: ({ id }) => getUser(id),
  linkAccount: () => undefined,
};
