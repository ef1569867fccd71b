-- A lease that its holder gives back: two transactions.
\set turn :turn + 1
\set share (:keys - 1 - :client_id) / :callers + 1
\set name :client_id + :callers * (:turn % :share)
UPDATE lock SET holder = :client_id, expires_at = now() + interval '60 s' WHERE id = :name AND expires_at < now() RETURNING id \gset
UPDATE lock SET expires_at = '-infinity' WHERE id = :name AND holder = :client_id RETURNING id \gset
