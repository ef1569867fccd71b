\set turn :turn + 1
\set share (:keys - 1 - :client_id) / :callers + 1
\set family :client_id + :callers * (:turn % :share)
SELECT token FROM family WHERE id = :family \gset
